//! Converts the fields of a message to the API's JSON representation.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::schema::{self, Field, Message, Type};
use super::time;
use super::wire::{DecodeError, Reader, TOO_DEEP, Token};

/// The maximum nesting depth of messages. The API's messages are about 15 levels deep.
const MAX_DEPTH: usize = 64;
const WRONG_WIRE_TYPE: DecodeError = DecodeError("a field has the wrong wire type");

/// Validates the bytes as UTF-8.
pub(super) fn utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError("a string is not UTF-8"))
}

/// Decodes a message into the fields of an object. The fields are merged into the existing fields of `out`, because protobuf allows a
/// message to be sent in several parts.
pub(super) fn message(
    message: &Message,
    bytes: &[u8],
    depth: usize,
    out: &mut Map<String, Value>,
) -> Result<(), DecodeError> {
    if depth > MAX_DEPTH {
        return Err(TOO_DEEP);
    }
    for token in Reader::new(bytes) {
        let (number, token) = token?;
        if let Some(field) = message.field(number) {
            read_field(field, &token, depth, out)?;
        }
    }
    Ok(())
}

fn read_field(
    field: &Field,
    token: &Token<'_>,
    depth: usize,
    out: &mut Map<String, Value>,
) -> Result<(), DecodeError> {
    if field.inline {
        if let (Type::Message(name), Token::Bytes(bytes)) = (field.ty, token)
            && let Some(inner) = schema::named(name)
        {
            return message(inner, bytes, depth + 1, out);
        }
        return Err(WRONG_WIRE_TYPE);
    }
    if field.map {
        let (key, value) = entry(field, token, depth)?;
        if let Value::Object(map) = out.entry(field.name).or_insert_with(|| json!({})) {
            map.insert(key, value);
        }
    } else if field.repeated {
        if let Value::Array(list) = out.entry(field.name).or_insert_with(|| json!([])) {
            items(field, token, depth, list)?;
        }
    } else {
        let previous = out.remove(field.name);
        let value = value(field, token, depth, previous)?;
        out.insert(field.name.to_owned(), value);
    }
    Ok(())
}

/// Decodes one item of a repeated field, or all items if they are packed numbers.
fn items(field: &Field, token: &Token<'_>, depth: usize, list: &mut Vec<Value>) -> Result<(), DecodeError> {
    match (field.ty, token) {
        (Type::Integer | Type::Bool, Token::Bytes(bytes)) => {
            let mut numbers = Reader::new(bytes);
            while !numbers.is_done() {
                list.push(value(field, &Token::Varint(numbers.varint()?), depth, None)?);
            }
        }
        _ => list.push(value(field, token, depth, None)?),
    }
    Ok(())
}

/// Decodes one map entry, which is a message with a key and a value.
fn entry(field: &Field, token: &Token<'_>, depth: usize) -> Result<(String, Value), DecodeError> {
    let Token::Bytes(bytes) = token else { return Err(WRONG_WIRE_TYPE) };
    let (mut key, mut entry_value) = (String::new(), None);
    for token in Reader::new(bytes) {
        match token? {
            (1, Token::Bytes(text)) => utf8(text)?.clone_into(&mut key),
            (2, token) => entry_value = Some(value(field, &token, depth, None)?),
            _ => {}
        }
    }
    let entry_value = entry_value.unwrap_or_else(|| match field.ty {
        Type::Message(_) => json!({}),
        Type::StringList => json!([]),
        Type::Quantity => json!("0"),
        _ => json!(""),
    });
    Ok((key, entry_value))
}

/// Decodes one value. `previous` is the value from an earlier occurrence of the same field.
fn value(
    field: &Field,
    token: &Token<'_>,
    depth: usize,
    previous: Option<Value>,
) -> Result<Value, DecodeError> {
    Ok(match (field.ty, token) {
        (Type::String, Token::Bytes(bytes)) => json!(utf8(bytes)?),
        (Type::Bytes, Token::Bytes(bytes)) => json!(STANDARD.encode(bytes)),
        // Negative numbers are sign-extended to 64 bits, whatever the field's width.
        (Type::Integer, Token::Varint(number)) => json!(number.cast_signed()),
        (Type::Bool, Token::Varint(number)) => json!(*number != 0),
        (Type::Time { micros }, Token::Bytes(bytes)) => time::read(bytes, micros)?,
        (Type::IntOrString, Token::Bytes(bytes)) => int_or_string(bytes)?,
        (Type::Quantity, Token::Bytes(bytes)) => quantity(bytes)?,
        (Type::Json, Token::Bytes(bytes)) => raw_json(bytes)?,
        (Type::StringList, Token::Bytes(bytes)) => string_list(bytes)?,
        (Type::Message(name), Token::Bytes(bytes)) => {
            let mut object = match previous {
                Some(Value::Object(object)) => object,
                _ => Map::new(),
            };
            if let Some(inner) = schema::named(name) {
                message(inner, bytes, depth + 1, &mut object)?;
            }
            Value::Object(object)
        }
        _ => return Err(WRONG_WIRE_TYPE),
    })
}

/// Decodes an `IntOrString`, whose fields are the type, the integer and the string.
fn int_or_string(bytes: &[u8]) -> Result<Value, DecodeError> {
    let (mut is_text, mut number, mut text) = (false, 0, "");
    for token in Reader::new(bytes) {
        match token? {
            (1, Token::Varint(kind)) => is_text = kind == 1,
            (2, Token::Varint(content)) => number = content.cast_signed(),
            (3, Token::Bytes(content)) => text = utf8(content)?,
            _ => {}
        }
    }
    Ok(if is_text { json!(text) } else { json!(number) })
}

/// Decodes a quantity to a string. An empty quantity is zero.
fn quantity(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut text = "";
    for token in Reader::new(bytes) {
        if let (1, Token::Bytes(content)) = token? {
            text = utf8(content)?;
        }
    }
    Ok(json!(if text.is_empty() { "0" } else { text }))
}

/// Decodes a message that wraps a list of strings.
fn string_list(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut list = Vec::new();
    for token in Reader::new(bytes) {
        if let (1, Token::Bytes(text)) = token? {
            list.push(json!(utf8(text)?));
        }
    }
    Ok(Value::Array(list))
}

/// Decodes the JSON that a `FieldsV1` message contains.
fn raw_json(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut raw: &[u8] = b"null";
    for token in Reader::new(bytes) {
        if let (1, Token::Bytes(content)) = token? {
            raw = content;
        }
    }
    serde_json::from_slice(raw).map_err(|_| DecodeError("fieldsV1 is not JSON"))
}
