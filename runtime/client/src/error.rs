//! Errors that stop the controllers or prevent them from starting.

/// Why the controllers stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process holds the Lease, or may soon hold it, so this process must stop writing.
    #[error("the lease {namespace}/{name} was lost: {why}; restart the process to rejoin the election")]
    LeaseLost {
        /// Namespace of the lease.
        namespace: String,
        /// Name of the lease.
        name: String,
        /// How the Lease was lost.
        why: String,
    },
    /// A controller task panicked.
    #[error("a controller task panicked (this is a bug): {0}")]
    Task(#[from] tokio::task::JoinError),
}

/// The length in bytes at which a message is truncated. The message of an Event is limited to 1024 characters.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Formats an error with its chain of causes, without repeating a cause. The causes matter because the top-level message of an HTTP client
/// error usually omits the actual reason.
#[must_use]
pub fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = match error.downcast_ref() {
        // kube's own message would print the `Status` in its debug form too.
        Some(kube::Error::Api(status)) => status.to_string(),
        _ => error.to_string(),
    };
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    // Names of the libraries' internal layers mean nothing to an operator.
    ["ServiceError: ", "HyperError: ", "client error (Connect): ", "client error (SendRequest): "]
        .iter()
        .fold(text, |text, layer| text.replace(layer, ""))
}

/// Converts text from an external source for use in a log line or an Event: it becomes a single line, and is truncated to about the length
/// limit of an Event. A proxy's error page can be megabytes long.
#[must_use]
pub fn single_line(message: &str) -> String {
    let whitespace_to_space = |c: char| if c.is_whitespace() || c.is_control() { ' ' } else { c };
    let mut line = String::new();
    for c in message.chars().map(whitespace_to_space) {
        if line.len() >= MAX_MESSAGE_BYTES {
            line.push('…');
            break;
        }
        if c != ' ' || !(line.is_empty() || line.ends_with(' ')) {
            line.push(c);
        }
    }
    line.truncate(line.trim_end().len());
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_line_joins_lines_and_truncates() {
        assert_eq!(single_line(" bad \u{1b}[31m\r\n WARN forged\n"), "bad [31m WARN forged");
        assert_eq!(single_line("exceeded quota: q"), "exceeded quota: q");
        let page = single_line(&"<p>é</p>\n".repeat(1 << 20));
        assert!(page.len() < 1100 && page.ends_with('…'), "{} bytes", page.len());
    }

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct ChainedError {
        text: &'static str,
        source: Option<Box<ChainedError>>,
    }

    #[test]
    fn with_causes_includes_each_cause_once() {
        let chained =
            |text, source: Option<ChainedError>| ChainedError { text, source: source.map(Box::new) };
        let error = chained("client: connect", Some(chained("connect", Some(chained("refused", None)))));
        assert_eq!(with_causes(&error), "client: connect: refused");
    }

    #[test]
    fn with_causes_prints_only_the_message_and_the_reason_of_a_status() {
        let status = kube::core::Status::failure("cannot create tokenreviews", "Forbidden");
        assert_eq!(with_causes(&kube::Error::Api(status.boxed())), "cannot create tokenreviews: Forbidden");
    }
}
