//! Resource quantities in their canonical form (`1000m` is `1`), as the API server prints them.

/// Go's error message for an invalid quantity.
const FORMAT_ERROR: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

/// Each suffix with its power of ten. The last entry is not a real suffix, so `parse_exponent` skips it.
const DECIMAL_SUFFIXES: [(&str, i32); 11] = [
    ("n", -9),
    ("u", -6),
    ("m", -3),
    ("", 0),
    ("k", 3),
    ("M", 6),
    ("G", 9),
    ("T", 12),
    ("P", 15),
    ("E", 18),
    ("", 21),
];
/// Each suffix with its power of two.
const BINARY_SUFFIXES: [(&str, u32); 6] =
    [("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40), ("Pi", 50), ("Ei", 60)];

/// Returns the canonical form of `text`, or Go's error.
///
/// If the value overflows a 128-bit integer when it is expressed in nano units, it is returned as it was written.
pub fn canonical(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let (sign, body) = match text.as_bytes().first() {
        Some(b'-') => ("-", &text[1..]),
        Some(b'+') => ("", &text[1..]),
        _ => ("", text),
    };
    let end = body.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(body.len());
    let (number, suffix) = body.split_at(end);
    if number.is_empty() || number == "." || number.matches('.').count() > 1 {
        return Err(FORMAT_ERROR);
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if let Some((_, bits)) = BINARY_SUFFIXES.iter().find(|(s, _)| *s == suffix) {
        return Ok(
            canonical_binary(whole, fraction, *bits).map_or_else(|| text.to_owned(), |s| signed(sign, s))
        );
    }
    let (exponent, scientific) = parse_exponent(suffix).ok_or(FORMAT_ERROR)?;
    Ok(canonical_decimal(whole, fraction, exponent, scientific)
        .map_or_else(|| text.to_owned(), |s| signed(sign, s)))
}

/// Returns the value of a canonical quantity without its fraction. Returns `None` if the quantity is invalid or too large.
pub fn whole_units(text: &str) -> Option<i128> {
    let (digits, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    if let Some((_, bits)) = BINARY_SUFFIXES.iter().find(|(s, _)| *s == suffix) {
        return digits.parse::<i128>().ok()?.checked_mul(1 << bits);
    }
    Some(nanos(digits, "", parse_exponent(suffix)?.0)? / 1_000_000_000)
}

fn signed(sign: &str, text: String) -> String {
    if text == "0" { text } else { format!("{sign}{text}") }
}

/// Returns the power of ten that `suffix` stands for, and whether the suffix is in scientific notation (`e3`).
fn parse_exponent(suffix: &str) -> Option<(i32, bool)> {
    if let Some((_, exponent)) = DECIMAL_SUFFIXES.iter().take(10).find(|(s, _)| *s == suffix) {
        return Some((*exponent, false));
    }
    let digits = suffix.strip_prefix(['e', 'E'])?;
    digits.parse().ok().map(|e| (e, true))
}

/// Returns `whole.fraction * 10^exponent` in nano units, rounded up as in Go.
fn nanos(whole: &str, fraction: &str, exponent: i32) -> Option<i128> {
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = exponent.checked_add(9)?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    if shift >= 0 {
        digits.checked_mul(10_i128.checked_pow(shift.unsigned_abs())?)
    } else {
        let divisor = 10_i128.checked_pow(shift.unsigned_abs())?;
        Some(digits / divisor + i128::from(digits % divisor != 0))
    }
}

fn canonical_decimal(whole: &str, fraction: &str, exponent: i32, scientific: bool) -> Option<String> {
    let mut value = nanos(whole, fraction, exponent)?;
    if value == 0 {
        return Some("0".to_owned());
    }
    let mut exponent = -9;
    while exponent < 18 && value % 1000 == 0 {
        value /= 1000;
        exponent += 3;
    }
    if scientific {
        return Some(if exponent == 0 { value.to_string() } else { format!("{value}e{exponent}") });
    }
    let suffix = DECIMAL_SUFFIXES.iter().find(|(_, e)| *e == exponent)?.0;
    Some(format!("{value}{suffix}"))
}

fn canonical_binary(whole: &str, fraction: &str, bits: u32) -> Option<String> {
    let base = nanos(whole, fraction, 0)?.checked_mul(1_i128.checked_shl(bits)?)?;
    if base % 1_000_000_000 != 0 {
        // If a quantity with a binary suffix is not a whole number, Go prints it with a decimal suffix.
        return canonical_decimal(&base.to_string(), "", -9, false);
    }
    let mut value = base / 1_000_000_000;
    if value == 0 {
        return Some("0".to_owned());
    }
    let mut suffix = "";
    for (name, _) in BINARY_SUFFIXES {
        if value % 1024 != 0 {
            break;
        }
        value /= 1024;
        suffix = name;
    }
    // Below 1024 the canonical form is a plain number.
    Some(format!("{value}{suffix}"))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("1000m", "1")]
    #[case("0.5", "500m")]
    #[case("100m", "100m")]
    #[case("1024Ki", "1Mi")]
    #[case("1.5Gi", "1536Mi")]
    #[case("1000", "1k")]
    #[case("16777216Ki", "16Gi")]
    #[case("110", "110")]
    #[case("0", "0")]
    #[case("-5", "-5")]
    #[case("1e3", "1e3")]
    #[case("1E", "1E")]
    fn canonical_forms(#[case] text: &str, #[case] expected: &str) {
        assert_eq!(canonical(text).unwrap(), expected);
    }

    #[rstest]
    #[case("")]
    #[case("x")]
    #[case("1x")]
    #[case("1.2.3")]
    fn invalid_quantities_are_rejected(#[case] text: &str) {
        assert_eq!(canonical(text), Err(FORMAT_ERROR));
    }
}
