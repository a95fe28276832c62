//! Rates how full a pool or a range is. A condition and an Event report that rating, which is a [`Level`].

/// How far below a threshold the usage must fall before that threshold is reported again, in percentage points.
const HYSTERESIS: u128 = 5;

/// How full a pool is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Less than 80 per cent.
    #[default]
    Normal,
    /// 80 per cent or more.
    Eighty,
    /// 90 per cent or more.
    Ninety,
    /// No value is free.
    Full,
}

impl Level {
    /// The level of a pool with `used` allocated and `free` unallocated values. A pool without any values counts as full.
    pub fn of(used: u64, free: u64) -> Self {
        let (used, total) = (u128::from(used), u128::from(used) + u128::from(free));
        match used * 100 {
            _ if free == 0 => Self::Full,
            used if used >= total * 90 => Self::Ninety,
            used if used >= total * 80 => Self::Eighty,
            _ => Self::Normal,
        }
    }

    /// The new level for this usage, if `self` is the current level.
    ///
    /// The level rises immediately, but falls only when the usage is 5 percentage points below the threshold. Otherwise, repeatedly
    /// creating and deleting one Service could cause an Event each time.
    #[must_use]
    pub fn next(self, used: u64, free: u64) -> Self {
        let measured = Self::of(used, free);
        if measured >= self {
            return measured;
        }
        let total = u128::from(used) + u128::from(free);
        let is_near = |threshold: u128| u128::from(used) * 100 > total * (threshold - HYSTERESIS);
        match self {
            Self::Full if is_near(100) => Self::Full,
            Self::Full | Self::Ninety if is_near(90) => Self::Ninety.max(measured),
            Self::Full | Self::Ninety | Self::Eighty if is_near(80) => Self::Eighty.max(measured),
            _ => measured,
        }
    }

    /// The `reason` of the condition and the Event that report this level.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Normal => "EnoughLeft",
            Self::Eighty => "EightyPercentUsed",
            Self::Ninety => "NinetyPercentUsed",
            Self::Full => "Full",
        }
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(79, 21, Level::Normal)]
    #[case(80, 20, Level::Eighty)]
    #[case(89, 11, Level::Eighty)]
    #[case(90, 10, Level::Ninety)]
    #[case(99, 1, Level::Ninety)]
    #[case(100, 0, Level::Full)]
    #[case(0, 0, Level::Full)]
    #[case(u64::MAX, u64::MAX, Level::Normal)]
    #[case(0, u64::MAX, Level::Normal)]
    fn level_follows_the_thresholds(#[case] used: u64, #[case] free: u64, #[case] level: Level) {
        assert_eq!(Level::of(used, free), level);
    }

    #[rstest]
    #[case(Level::Normal, 80, Level::Eighty)]
    #[case(Level::Eighty, 79, Level::Eighty)]
    #[case(Level::Eighty, 76, Level::Eighty)]
    #[case(Level::Eighty, 75, Level::Normal)]
    #[case(Level::Ninety, 89, Level::Ninety)]
    #[case(Level::Ninety, 85, Level::Eighty)]
    #[case(Level::Ninety, 10, Level::Normal)]
    #[case(Level::Full, 99, Level::Full)]
    #[case(Level::Full, 95, Level::Ninety)]
    #[case(Level::Full, 0, Level::Normal)]
    fn next_level_falls_only_well_below_its_threshold(
        #[case] before: Level,
        #[case] used: u64,
        #[case] after: Level,
    ) {
        assert_eq!(before.next(used, 100 - used), after);
    }
}
