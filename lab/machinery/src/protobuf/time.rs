//! Times in protobuf: seconds and nanoseconds since 1970.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::wire::{DecodeError, Reader, Token};

const OUT_OF_RANGE: DecodeError = DecodeError("a time is out of range");

/// Decodes a time to the API's JSON format. A zero time is null. Set `micros` for a `MicroTime`, which keeps its microseconds.
pub(super) fn read(bytes: &[u8], micros: bool) -> Result<Value, DecodeError> {
    let (mut seconds, mut nanos) = (0, 0);
    for token in Reader::new(bytes) {
        match token? {
            (1, Token::Varint(number)) => seconds = number.cast_signed(),
            (2, Token::Varint(number)) => {
                nanos = i32::try_from(number.cast_signed()).map_err(|_| OUT_OF_RANGE)?;
            }
            _ => {}
        }
    }
    if seconds == 0 && nanos == 0 {
        return Ok(Value::Null);
    }
    // Without `micros`, the fraction of a second is truncated, not rounded.
    let time = Timestamp::new(seconds, if micros { nanos } else { 0 }).map_err(|_| OUT_OF_RANGE)?;
    let format = if micros { "%Y-%m-%dT%H:%M:%S.%6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    Ok(json!(time.strftime(format).to_string()))
}
