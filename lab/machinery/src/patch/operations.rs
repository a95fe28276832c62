//! The operations of a JSON patch, with the API server's lenient interpretation of RFC 6902.
//!
//! - `replace` accepts a missing member.
//! - A missing member equals `null`.
//! - A negative index counts from the end of a list.
//! - Anything before the first slash of a path is ignored.
//!
//! Each operation is translated to strict RFC 6902 for the current state of the document, and then applied by the `json_patch` crate.
//! This module is independent of kinds.

use json_patch::jsonptr::PointerBuf;
use json_patch::{AddOperation, PatchOperation, RemoveOperation, ReplaceOperation};
use serde_json::Value;

use self::OperationError::NotApplicable;

/// The `copy` operations of a patch may add at most this many JSON bytes in total. Upstream also uses the request body limit for this.
const MAX_COPIED: usize = 3 << 20;
/// The maximum depth of the document, so that recursing into it cannot overflow the stack.
const MAX_DEPTH: usize = 256;
/// The maximum number of values that all operations together may move or visit. Without this limit, each of 10,000 short operations could
/// shift a list of a million items.
const MAX_WORK: usize = 1 << 24;

/// Why a patch fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OperationError {
    /// Like upstream's error, this error does not tell the user why.
    #[error("a JSON patch operation cannot be applied")]
    NotApplicable,
    #[error("the JSON patch exceeds the lab's limit of {MAX_DEPTH} levels of nesting")]
    TooDeep,
    #[error("the JSON patch exceeds the lab's limit of {MAX_WORK} moved or visited values")]
    TooMuchWork,
}

/// Applies all operations in order. After an error, `document` is partly patched and must be discarded.
pub(super) fn apply(document: &mut Value, operations: &[Value]) -> Result<(), OperationError> {
    let mut patcher = Patcher { document, copied: 0, work: 0 };
    operations.iter().try_for_each(|operation| patcher.apply(operation))
}

/// A document that is being patched, and the cost so far.
struct Patcher<'a> {
    document: &'a mut Value,
    /// The number of JSON bytes copied.
    copied: usize,
    /// The number of values moved or visited.
    work: usize,
}

impl Patcher<'_> {
    fn apply(&mut self, operation: &Value) -> Result<(), OperationError> {
        let text = |member: &str| operation.get(member).and_then(Value::as_str).ok_or(NotApplicable);
        let value = operation.get("value");
        let value_or_null = || value.cloned().unwrap_or_default();
        match text("op")? {
            "add" => self.add(text("path")?, value_or_null()),
            "remove" => self.remove(text("path")?),
            "replace" => self.replace(text("path")?, value_or_null()),
            "test" => self.test(text("path")?, value.ok_or(NotApplicable)?),
            "move" => {
                let from = strict_pointer(self.document, text("from")?, 0)?;
                let moved = self.document.pointer_mut(&from).ok_or(NotApplicable)?.take();
                self.remove(text("from")?)?;
                self.add(text("path")?, moved)
            }
            "copy" => {
                let from = strict_pointer(self.document, text("from")?, 0)?;
                let source = value_at(self.document, &from)?.unwrap_or(&Value::Null);
                let remaining = MAX_COPIED.checked_sub(self.copied).ok_or(NotApplicable)?;
                self.copied += json_length(source, remaining).ok_or(NotApplicable)?;
                let copied = source.clone();
                self.add(text("path")?, copied)
            }
            _ => Err(NotApplicable),
        }
    }

    fn add(&mut self, path: &str, value: Value) -> Result<(), OperationError> {
        let path = strict_pointer(self.document, path, 1)?;
        self.check_depth(&path, &value)?;
        self.count_shift_work(&path)?;
        self.apply_operation(PatchOperation::Add(AddOperation { path: parse_pointer(path)?, value }))
    }

    fn remove(&mut self, path: &str) -> Result<(), OperationError> {
        let path = strict_pointer(self.document, path, 0)?;
        self.count_shift_work(&path)?;
        self.apply_operation(PatchOperation::Remove(RemoveOperation { path: parse_pointer(path)? }))
    }

    /// Replaces a value. The whole document can only be replaced with a map or a list.
    fn replace(&mut self, path: &str, value: Value) -> Result<(), OperationError> {
        if path.is_empty() {
            if !(value.is_object() || value.is_array()) {
                return Err(NotApplicable);
            }
            *self.document = value;
            return Ok(());
        }
        let path = strict_pointer(self.document, path, 0)?;
        self.check_depth(&path, &value)?;
        let existed = value_at(self.document, &path)?.is_some();
        let path = parse_pointer(path)?;
        self.apply_operation(if existed {
            PatchOperation::Replace(ReplaceOperation { path, value })
        } else {
            PatchOperation::Add(AddOperation { path, value })
        })
    }

    fn test(&self, path: &str, value: &Value) -> Result<(), OperationError> {
        let path = if path.is_empty() { String::new() } else { strict_pointer(self.document, path, 0)? };
        // The crate would take 1 and 1.0 for equal, unlike the API server.
        let actual = value_at(self.document, &path)?.unwrap_or(&Value::Null);
        if actual == value { Ok(()) } else { Err(NotApplicable) }
    }

    fn apply_operation(&mut self, operation: PatchOperation) -> Result<(), OperationError> {
        json_patch::patch(self.document, &[operation]).map_err(|_| NotApplicable)
    }

    /// Checks that putting `value` at `path` does not make the document too deep.
    fn check_depth(&mut self, path: &str, value: &Value) -> Result<(), OperationError> {
        let path_depth = path.matches('/').count();
        let (values, depth) = size_and_depth(value);
        self.add_work(values)?;
        if path_depth + depth > MAX_DEPTH { Err(OperationError::TooDeep) } else { Ok(()) }
    }

    /// Counts the cost of inserting or removing a list item, which shifts the items after it.
    fn count_shift_work(&mut self, path: &str) -> Result<(), OperationError> {
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        let list = self.document.pointer(parent).and_then(Value::as_array);
        self.add_work(list.map_or(1, Vec::len))
    }

    fn add_work(&mut self, values: usize) -> Result<(), OperationError> {
        self.work = self.work.saturating_add(values);
        if self.work > MAX_WORK { Err(OperationError::TooMuchWork) } else { Ok(()) }
    }
}

/// Returns the total number of values in `value`, and its depth.
fn size_and_depth(value: &Value) -> (usize, usize) {
    let combine = |inner: &mut dyn Iterator<Item = &Value>| {
        inner.map(size_and_depth).fold((1, 1), |(values, depth), (child_values, child_depth)| {
            (values + child_values, depth.max(child_depth + 1))
        })
    };
    match value {
        Value::Array(items) => combine(&mut items.iter()),
        Value::Object(map) => combine(&mut map.values()),
        _ => (1, 1),
    }
}

/// Returns the length of a value as JSON, or `None` if it exceeds `limit`.
fn json_length(value: &Value, limit: usize) -> Option<usize> {
    struct Counter {
        length: usize,
        limit: usize,
    }
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.length += bytes.len();
            if self.length > self.limit { Err(std::io::ErrorKind::WriteZero.into()) } else { Ok(bytes.len()) }
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter { length: 0, limit };
    serde_json::to_writer(&mut counter, value).ok()?;
    Some(counter.length)
}

fn parse_pointer(path: String) -> Result<PointerBuf, OperationError> {
    PointerBuf::parse(path).map_err(|_| NotApplicable)
}

/// Returns the value at a pointer, or `None` if the parent is a map without that key.
fn value_at<'a>(document: &'a Value, pointer: &str) -> Result<Option<&'a Value>, OperationError> {
    let (parent, _) = pointer.rsplit_once('/').unwrap_or_default();
    match (document.pointer(pointer), document.pointer(parent)) {
        (Some(value), _) => Ok(Some(value)),
        (None, Some(Value::Object(_))) => Ok(None),
        (None, _) => Err(NotApplicable),
    }
}

/// Converts a path to a strict JSON pointer. If the last segment is a list index, a negative index is resolved as if the list had `extra`
/// more items. `add` passes 1, so that the index -1 appends.
fn strict_pointer(document: &Value, path: &str, extra: usize) -> Result<String, OperationError> {
    let (_, path) = path.split_once('/').ok_or(NotApplicable)?;
    let mut out = String::with_capacity(path.len() + 1);
    let mut parts = path.split('/').peekable();
    let mut current = Some(document);
    while let Some(part) = parts.next() {
        let extra = if parts.peek().is_none() { extra } else { 0 };
        let start = out.len();
        out.push('/');
        match (current, part.parse::<i64>()) {
            (Some(Value::Array(list)), Ok(number)) => {
                out += &resolve_index(number, list.len() + extra)?.to_string();
            }
            _ => out += part,
        }
        current = current.and_then(|value| value.pointer(&out[start..]));
    }
    Ok(out)
}

/// Resolves a possibly negative index in a list of `length` items.
fn resolve_index(number: i64, length: usize) -> Result<usize, OperationError> {
    let length = i64::try_from(length).map_err(|_| NotApplicable)?;
    usize::try_from(if number < 0 { number + length } else { number }).map_err(|_| NotApplicable)
}

#[cfg(test)]
#[allow(clippy::needless_pass_by_value)] // The test cases pass their JSON by value.
mod tests {
    use super::*;
    use rstest::rstest;
    use serde_json::json;

    fn apply_to_sample(operations: Value) -> Option<Value> {
        let mut document = json!({"a": {"b": "1", "n": null}, "l": [1, 2, 3], "x/y": {"~": 1}});
        apply(&mut document, operations.as_array().unwrap()).ok().map(|()| document)
    }

    #[rstest]
    #[case::adds(json!({"op": "add", "path": "/a/c", "value": "2"}), "/a/c", json!("2"))]
    #[case::adds_null_without_a_value(json!({"op": "add", "path": "/a/b"}), "/a/b", Value::Null)]
    #[case::appends(json!({"op": "add", "path": "/l/-", "value": 4}), "/l", json!([1, 2, 3, 4]))]
    #[case::inserts(json!({"op": "add", "path": "/l/1", "value": 9}), "/l", json!([1, 9, 2, 3]))]
    #[case::inserts_from_the_end(json!({"op": "add", "path": "/l/-1", "value": 9}), "/l", json!([1, 2, 3, 9]))]
    #[case::inserts_at_the_end(json!({"op": "add", "path": "/l/3", "value": 9}), "/l", json!([1, 2, 3, 9]))]
    #[case::removes_from_the_end(json!({"op": "remove", "path": "/l/-1"}), "/l", json!([1, 2]))]
    #[case::replaces(json!({"op": "replace", "path": "/l/0", "value": 9}), "/l", json!([9, 2, 3]))]
    #[case::replaces_a_missing_member(json!({"op": "replace", "path": "/a/c", "value": "2"}), "/a/c", json!("2"))]
    #[case::replaces_the_document(json!({"op": "replace", "path": "", "value": {"z": 1}}), "", json!({"z": 1}))]
    #[case::moves(json!({"op": "move", "from": "/a/b", "path": "/l/0"}), "/l", json!(["1", 1, 2, 3]))]
    #[case::copies_a_missing_member(json!({"op": "copy", "from": "/a/c", "path": "/a/b"}), "/a/b", Value::Null)]
    #[case::reads_escapes(json!({"op": "copy", "from": "/x~1y/~0", "path": "/a/b"}), "/a/b", json!(1))]
    #[case::ignores_text_before_the_slash(json!({"op": "add", "path": "q/a/c", "value": 1}), "/a/c", json!(1))]
    #[case::tests_a_missing_member(json!({"op": "test", "path": "/a/c", "value": null}), "/a/b", json!("1"))]
    #[case::tests_null(json!({"op": "test", "path": "/a/n", "value": null}), "/a/b", json!("1"))]
    #[case::tests_a_list(json!({"op": "test", "path": "/l", "value": [1, 2, 3]}), "/a/b", json!("1"))]
    fn valid_operations_are_applied(
        #[case] operation: Value,
        #[case] pointer: &str,
        #[case] expected: Value,
    ) {
        let document = apply_to_sample(json!([operation])).unwrap();
        assert_eq!(document.pointer(pointer), Some(&expected));
    }

    #[rstest]
    #[case(json!({"op": "add", "path": "", "value": {}}))]
    #[case(json!({"op": "replace", "path": "", "value": 5}))]
    #[case(json!({"op": "replace", "path": "", "value": "x"}))]
    #[case(json!({"op": "replace", "path": "", "value": null}))]
    #[case(json!({"op": "add", "path": "a", "value": 1}))]
    #[case(json!({"op": "add", "path": "/c/d", "value": 1}))]
    #[case(json!({"op": "add", "path": "/a/b/c", "value": 1}))]
    #[case(json!({"op": "add", "path": "/a/n/c", "value": 1}))]
    #[case(json!({"op": "add", "path": "/l/4", "value": 1}))]
    #[case(json!({"op": "add", "path": "/l/-5", "value": 1}))]
    #[case(json!({"op": "add", "path": "/l/x", "value": 1}))]
    #[case(json!({"op": "add", "value": 1}))]
    #[case(json!({"op": "remove", "path": "/a/c"}))]
    #[case(json!({"op": "remove", "path": "/l/3"}))]
    #[case(json!({"op": "remove", "path": ""}))]
    #[case(json!({"op": "replace", "path": "/c/d", "value": 1}))]
    #[case(json!({"op": "replace", "path": "/l/3", "value": 1}))]
    #[case(json!({"op": "replace", "path": "/l/-", "value": 1}))]
    #[case(json!({"op": "move", "from": "/a/c", "path": "/a/b"}))]
    #[case(json!({"op": "move", "from": "/a", "path": "/a/b"}))]
    #[case(json!({"op": "copy", "from": "/c/d", "path": "/a/b"}))]
    #[case(json!({"op": "copy", "path": "/a/b"}))]
    #[case(json!({"op": "test", "path": "/a/b", "value": "2"}))]
    #[case(json!({"op": "test", "path": "/l/0", "value": 1.0}))]
    #[case(json!({"op": "test", "path": "/a/b"}))]
    #[case(json!({"op": "jump", "path": "/a"}))]
    #[case(json!({"path": "/a"}))]
    #[case(Value::Null)]
    fn invalid_operations_are_rejected(#[case] operation: Value) {
        assert_eq!(apply_to_sample(json!([operation])), None);
    }

    /// Applies the operations. Returns the result and the cost, which is the sum of `Patcher::work` and `Patcher::copied`.
    fn cost_of(operations: &[Value], document: &mut Value) -> (Result<(), OperationError>, usize) {
        let mut patcher = Patcher { document, copied: 0, work: 0 };
        let result = operations.iter().try_for_each(|operation| patcher.apply(operation));
        (result, patcher.work + patcher.copied)
    }

    #[test]
    fn copies_that_double_the_document_stop_at_the_limit() {
        let copy_repeatedly = |copies: usize| {
            let copy = |at: usize| json!({"op": "copy", "from": "/m", "path": format!("/m/k{at}")});
            let mut document = json!({"m": {"x": "x".repeat(1000)}});
            let operations: Vec<Value> = (0..copies).map(copy).collect();
            cost_of(&operations, &mut document)
        };
        assert_eq!(copy_repeatedly(5).0, Ok(()));
        for copies in [18, 30, 10_000] {
            let (result, cost) = copy_repeatedly(copies);
            assert_eq!(result, Err(NotApplicable), "{copies}");
            assert!(cost < 2 * MAX_COPIED, "{cost}");
        }
    }

    #[rstest]
    #[case::inserts(json!({"op": "add", "path": "/l/0", "value": 1}))]
    #[case::removes(json!({"op": "remove", "path": "/l/0"}))]
    #[case::moves(json!({"op": "move", "from": "/l", "path": "/l"}))]
    fn repeated_shifts_of_a_long_list_stop_at_the_limit(#[case] operation: Value) {
        let mut document = json!({"l": vec![0; 100_000]});
        let (result, cost) = cost_of(&vec![operation; 10_000], &mut document);
        assert_eq!(result, Err(OperationError::TooMuchWork));
        assert!(cost <= MAX_WORK + 200_000, "{cost}");
    }

    #[rstest]
    #[case::adds(|_| vec![json!({"op": "add", "path": format!("{}/a", "/a".repeat(200)), "value": [[[[]]]]})])]
    #[case::moves(|at: usize| vec![
        json!({"op": "add", "path": format!("/n{at}"), "value": {}}),
        json!({"op": "move", "from": if at == 0 { "/a".to_owned() } else { format!("/n{}", at - 1) }, "path": format!("/n{at}/x")}),
    ])]
    fn operations_cannot_exceed_the_depth_limit(#[case] operations_at: fn(usize) -> Vec<Value>) {
        let mut document = json!({"a": {}});
        let operations: Vec<Value> = (0..4000).flat_map(operations_at).collect();
        assert!(apply(&mut document, &operations).is_err());
        assert!(size_and_depth(&document).1 <= MAX_DEPTH + 1);
    }

    #[test]
    fn a_path_of_a_million_segments_is_rejected_in_linear_time() {
        let path = "/a".repeat(1_000_000);
        assert_eq!(apply_to_sample(json!([{"op": "add", "path": path, "value": 1}])), None);
    }
}
