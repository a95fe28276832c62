//! Logs the `Warning` headers of responses, in which the API server reports deprecations and admission warnings.

use std::{collections::BTreeSet, time::Duration};

use http::{HeaderMap, Uri, header};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::single_line;

/// A warning is logged once in this period.
const PERIOD: Duration = Duration::from_hours(1);
/// The maximum number of warnings that are logged in one period. Without a limit, an admission policy that words its
/// warning differently for every object could flood the log.
const LIMIT: usize = 100;

/// The start of the current period, and the warnings that were logged in it.
#[derive(Default)]
pub(super) struct Warnings(Mutex<Option<(Instant, BTreeSet<String>)>>);

impl Warnings {
    /// Logs new warnings at info level, as client-go does. Since Kubernetes 1.33, every request for Endpoints gets a warning.
    pub(super) fn log(&self, url: &Uri, headers: &HeaderMap) {
        for value in headers.get_all(header::WARNING) {
            if let Some(text) = warning_text(&String::from_utf8_lossy(value.as_bytes()))
                && self.is_new(&text)
            {
                tracing::info!(url = url.path(), why = text, "the API server sent a warning");
            }
        }
    }

    fn is_new(&self, text: &str) -> bool {
        let mut period = self.0.lock();
        period.take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, logged) = period.get_or_insert_with(|| (Instant::now(), BTreeSet::new()));
        logged.len() < LIMIT && logged.insert(text.to_owned())
    }
}

/// Returns the text of a header such as `299 - "text"`. Headers with a code other than 299 come from HTTP caches, and are ignored.
fn warning_text(header: &str) -> Option<String> {
    let (_agent, quoted) = header.strip_prefix("299 ")?.split_once(' ')?;
    // kube-apiserver escapes only quotes and backslashes, in the same way as JSON.
    Some(single_line(serde_json::from_str::<String>(quoted).as_deref().unwrap_or(quoted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_299_is_a_warning() {
        assert_eq!(
            warning_text(r#"299 - "label \"team\" is missing""#).unwrap(),
            r#"label "team" is missing"#
        );
        assert_eq!(warning_text(r#"110 cache "Response is stale""#), None);
    }

    #[tokio::test(start_paused = true)]
    async fn warnings_are_deduplicated_and_limited() {
        let warnings = Warnings::default();
        assert!(warnings.is_new("first") && !warnings.is_new("first"));
        assert_eq!((0..1000).filter(|number| warnings.is_new(&number.to_string())).count(), LIMIT - 1);
        tokio::time::advance(PERIOD).await;
        assert!(warnings.is_new("first"));
    }
}
