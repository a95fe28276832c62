//! The field numbers of every message. They are parsed from `messages.txt` on first use.
//!
//! Each line is `Message: name=number:type …`. A type is `string`, `bytes`, `int`, `bool`, a special type such as `Time`, or a message. The
//! prefix `*` marks a repeated type, and `{}` marks the value type of a map. A `^` before a field name marks a field that is inlined in
//! JSON.

use std::collections::HashMap;
use std::sync::LazyLock;

static TEXT: &str = include_str!("messages.txt");

static MESSAGES: LazyLock<HashMap<&'static str, Message>> =
    LazyLock::new(|| TEXT.lines().filter_map(Message::parse).collect());

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Bytes,
    Integer,
    Bool,
    Time {
        micros: bool,
    },
    IntOrString,
    Quantity,
    Json,
    /// A message that wraps a list of strings. In JSON it is just the list.
    StringList,
    Message(&'static str),
}

impl Type {
    fn parse(text: &'static str) -> Self {
        match text {
            "string" => Self::String,
            "bytes" => Self::Bytes,
            "int" => Self::Integer,
            "bool" => Self::Bool,
            "Time" => Self::Time { micros: false },
            "MicroTime" => Self::Time { micros: true },
            "IntOrString" => Self::IntOrString,
            "Quantity" => Self::Quantity,
            "FieldsV1" => Self::Json,
            "texts" => Self::StringList,
            message => Self::Message(message),
        }
    }
}

/// A field of a message.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) number: u64,
    pub(super) ty: Type,
    pub(super) repeated: bool,
    pub(super) map: bool,
    pub(super) inline: bool,
}

impl Field {
    fn parse(text: &'static str) -> Option<Self> {
        let (name, rest) = text.split_once('=')?;
        let (number, ty) = rest.split_once(':')?;
        let bare = ty.trim_start_matches(['*', '{', '}']);
        Some(Self {
            name: name.trim_start_matches('^'),
            number: number.parse().ok()?,
            ty: Type::parse(bare),
            repeated: ty.starts_with('*'),
            map: ty.starts_with('{'),
            inline: name.starts_with('^'),
        })
    }
}

/// The definition of a protobuf message.
#[derive(Debug)]
pub(super) struct Message {
    /// The fields of the message.
    pub(super) fields: Vec<Field>,
}

impl Message {
    fn parse(line: &'static str) -> Option<(&'static str, Self)> {
        let (name, fields) = line.split_once(": ")?;
        let fields = fields.split(' ').filter_map(Field::parse).collect();
        Some((name, Self { fields }))
    }

    /// Returns the field with this number, or `None` for an unknown field, which a newer client may send.
    pub(super) fn field(&self, number: u64) -> Option<&Field> {
        self.fields.iter().find(|field| field.number == number)
    }
}

/// Returns the message with this name.
pub(super) fn named(name: &str) -> Option<&'static Message> {
    MESSAGES.get(name)
}

/// Returns the message of a kind. `DeleteOptions` exists in every group and is the same in all of them.
pub(super) fn of_kind(group: &str, kind: &str) -> Option<&'static Message> {
    match group.split('.').next() {
        _ if kind == "DeleteOptions" => named(kind),
        None | Some("" | "meta") => named(kind),
        Some(group) => named(&format!("{group}.{kind}")),
    }
}

/// Returns the number of lines in `messages.txt` and the number of messages parsed from them.
#[cfg(test)]
pub(super) fn line_and_message_counts() -> (usize, usize) {
    (TEXT.lines().count(), MESSAGES.len())
}
