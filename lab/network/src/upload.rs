//! Files that are uploaded to a pod with a multipart form (`/upload` of `agnhost netexec`). The files are kept in memory.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

/// The maximum total size of a pod's files, in bytes.
pub(crate) const MAX_UPLOAD_BYTES: usize = 32 << 20;

/// The files of a pod, by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uploads(Arc<Mutex<BTreeMap<String, Bytes>>>);

impl Uploads {
    /// Stores a file and returns its name.
    ///
    /// # Errors
    /// Fails if the pod's files would exceed the size limit.
    pub(crate) fn store(&self, file: Bytes) -> Result<String, String> {
        let mut files = self.0.lock();
        let used: usize = files.values().map(Bytes::len).sum();
        if used + file.len() > MAX_UPLOAD_BYTES {
            return Err(format!("upload limit exceeded: {used} of {MAX_UPLOAD_BYTES} bytes used"));
        }
        let name = format!("upload{}", files.len() + 1);
        files.insert(name.clone(), file);
        Ok(name)
    }

    /// Returns all files.
    pub(crate) fn all(&self) -> Vec<(String, Bytes)> {
        self.0.lock().iter().map(|(name, file)| (name.clone(), file.clone())).collect()
    }
}

/// Returns the multipart boundary of a content type (RFC 2046, section 5.1.1).
pub(crate) fn boundary(content_type: &str) -> Option<&str> {
    let mut parts = content_type.split(';').map(str::trim);
    parts.next().filter(|kind| kind.eq_ignore_ascii_case("multipart/form-data"))?;
    let value = parts.find_map(|part| {
        let (name, value) = part.split_once('=')?;
        name.eq_ignore_ascii_case("boundary").then(|| value.trim_matches('"'))
    })?;
    (!value.is_empty()).then_some(value)
}

/// Returns the content of the field `name` in a multipart form (RFC 7578).
pub(crate) fn field(form: &Bytes, boundary: &str, name: &str) -> Option<Bytes> {
    let delimiter = format!("--{boundary}");
    let name_parameter = format!("name=\"{name}\"");
    let mut offset = memchr::memmem::find(form, delimiter.as_bytes())? + delimiter.len();
    let delimiter = format!("\r\n{delimiter}");
    loop {
        let part = form.get(offset..).filter(|part| part.starts_with(b"\r\n"))?;
        let length = memchr::memmem::find(part, delimiter.as_bytes())?;
        let headers_end =
            memchr::memmem::find(part, b"\r\n\r\n").filter(|headers_end| *headers_end < length)?;
        let headers = String::from_utf8_lossy(&part[..headers_end]);
        let mut words = headers.split([';', '\r', '\n']).map(str::trim);
        if words.any(|word| word == name_parameter) {
            return Some(form.slice(offset + headers_end + 4..offset + length));
        }
        offset += length + delimiter.len();
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("multipart/form-data; boundary=abc", Some("abc"))]
    #[case("multipart/form-data; charset=utf-8; Boundary=\"a b\"", Some("a b"))]
    #[case("multipart/form-data", None)]
    #[case("text/plain; boundary=abc", None)]
    fn the_boundary_is_read_from_the_content_type(
        #[case] content_type: &str,
        #[case] expected: Option<&str>,
    ) {
        assert_eq!(boundary(content_type), expected);
    }

    #[rstest]
    #[case("file", Some("a--x\r\nend"))]
    #[case("other", Some("1"))]
    #[case("fil", None)]
    fn a_form_field_is_found_by_name(#[case] name: &str, #[case] expected: Option<&str>) {
        let form = "--x\r\nContent-Disposition: form-data; name=\"other\"\r\n\r\n1\r\n--x\r\nContent-Disposition: form-data; \
            name=\"file\"; filename=\"a.txt\"\r\nContent-Type: text/plain\r\n\r\na--x\r\nend\r\n--x--\r\n";
        let found = field(&Bytes::from(form), "x", name);
        assert_eq!(found.as_deref(), expected.map(str::as_bytes));
        assert_eq!(field(&Bytes::from("--x\r\nno end"), "x", name), None);
    }

    #[test]
    fn uploads_are_stored_until_the_size_limit_is_reached() {
        let uploads = Uploads::default();
        assert_eq!(uploads.store(Bytes::from("a")), Ok("upload1".to_owned()));
        assert_eq!(uploads.store(Bytes::from("b")), Ok("upload2".to_owned()));
        assert!(uploads.store(Bytes::from(vec![0; MAX_UPLOAD_BYTES])).is_err());
        assert_eq!(uploads.all().len(), 2);
    }
}
