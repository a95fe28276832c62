//! The fields of a text log line.
//!
//! The default formatter of `tracing-subscriber` is slow, because it styles each key and inspects each character even when colours are
//! off. Speed matters, because the controllers log every API write. This formatter produces the same output, but has a fast path for plain
//! keys and values. It delegates all other fields to the default formatter.

use std::{error::Error, fmt};

use tracing::field::{Field, Visit};
use tracing_subscriber::{
    field::{RecordFields, VisitOutput as _},
    fmt::{
        FormatFields,
        format::{DefaultFields, DefaultVisitor, Writer},
    },
};

pub(crate) struct TextFields;

impl<'a> FormatFields<'a> for TextFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'a>, fields: R) -> fmt::Result {
        if writer.has_ansi_escapes() {
            return DefaultFields::new().format_fields(writer, fields);
        }
        let mut visitor = Visitor { writer, first: true, result: Ok(()) };
        fields.record(&mut visitor);
        visitor.result
    }
}

struct Visitor<'a> {
    writer: Writer<'a>,
    first: bool,
    result: fmt::Result,
}

impl Visitor<'_> {
    /// Writes the key of a field, then `parts`.
    fn write(&mut self, field: &Field, parts: &[&str]) {
        let space = if std::mem::take(&mut self.first) { "" } else { " " };
        for part in [space, field.name(), "="].iter().chain(parts) {
            self.result = self.result.and(self.writer.write_str(part));
        }
    }

    fn delegate(&mut self, record: impl FnOnce(&mut DefaultVisitor<'_>)) {
        let mut visitor = DefaultVisitor::new(self.writer.by_ref(), std::mem::take(&mut self.first));
        record(&mut visitor);
        self.result = self.result.and(visitor.finish());
    }
}

/// Whether the default formatter treats this field specially: it escapes the message, omits `log.` fields, and strips `r#` from names.
fn is_special(field: &Field) -> bool {
    matches!(field.name().as_bytes(), b"message" | [b'l', b'o', b'g', b'.', ..] | [b'r', b'#', ..])
}

impl Visit for Visitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if is_special(field)
            || !value.bytes().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'))
        {
            self.delegate(|visitor| visitor.record_str(field, value));
        } else {
            self.write(field, &["\"", value, "\""]);
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.delegate(|visitor| visitor.record_error(field, value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if is_special(field) {
            self.delegate(|visitor| visitor.record_debug(field, value));
        } else {
            self.write(field, &[]);
            self.result = self.result.and(write!(self.writer, "{value:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io, sync::Arc, time::Duration};

    use super::*;

    fn log(fields: impl for<'a> FormatFields<'a> + Send + Sync + 'static, colours: bool) -> String {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(colours).without_time().with_writer(Arc::new(file));
        tracing::subscriber::with_default(subscriber.fmt_fields(fields).finish(), || {
            let span =
                tracing::info_span!("reconcile", name = "web", writes = tracing::field::Empty).entered();
            span.record("writes", 2);
            for character in ('\0'..='\u{ff}').chain(['\u{202e}', '\u{2028}']) {
                let text = format!("a{character}b");
                let error: &(dyn Error + 'static) = &io::Error::other(text.clone());
                tracing::info!(text, r#type = text, shown = %text, error, log.file = "x", "{text}");
                tracing::info!(took = ?Duration::from_micros(3), none = None::<u8>, empty = "", message = text);
            }
        });
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn lines_equal_those_of_the_default_formatter() {
        for colours in [false, true] {
            assert_eq!(log(TextFields, colours), log(DefaultFields::new(), colours));
        }
        assert!(log(TextFields, false).contains(r#"a\x1bb text="a\u{1b}b" type="a\u{1b}b" "#));
    }
}
