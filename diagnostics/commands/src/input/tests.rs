//! End-to-end tests of reading objects from bytes, files, directories and archives.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use k8s_openapi::api::core::v1::Service;
use rstest::rstest;
use serde_json::{Value, json};

use super::json::{JsonSplitter, Step};
use super::*;

/// Replaces `$Y` with a Pod in three lines of YAML, `$F` with a Pod in flow style and `$J` with a Pod in JSON.
fn expand(text: &str) -> String {
    text.replace("$Y", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n")
        .replace("$F", "{apiVersion: v1, kind: Pod, metadata: {name: a}}")
        .replace("$J", r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}"#)
}

/// Runs `read`, and returns each object as `kind/name@line`, followed by the summary's notes. If reading fails, returns the error message.
fn outcome(read: impl FnOnce(&mut Sink<'_>) -> Result<Summary, DumpError>) -> String {
    let mut found = Vec::new();
    let summary = read(&mut |item| {
        if (item.group, item.kind) == ("", "Service") {
            serde_json::from_slice::<Service>(item.json)?;
        }
        let object: Value = serde_json::from_slice(item.json)?;
        found.push(format!(
            "{}/{}@{}",
            item.kind,
            object["metadata"]["name"].as_str().unwrap_or("-"),
            item.line
        ));
        Ok(())
    });
    summary.map_or_else(|error| error.to_string(), |summary| [found, summary.notes()].concat().join(" "))
}

fn outcome_of_bytes(bytes: impl AsRef<[u8]>) -> String {
    outcome(|sink| read_bytes("f", bytes.as_ref(), sink))
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let (mut header, text) = (tar::Header::new_gnu(), expand(text));
        header.set_size(text.len() as u64);
        builder.append_data(&mut header, name, text.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, expand(text)).unwrap();
    }
    directory
}

#[rstest]
#[case::redacted("$Ystatus:\n  podIP: ***HIDDEN***\n  peers:\n  - ***HIDDEN***:80\n", "Pod/a@1")]
#[case::documents("%YAML 1.1\n---\n# one\n\n$Y--- # two\n\n---\nnull\n---\n$Y...\n", "Pod/a@5 Pod/a@13")]
#[case::on_the_separator("--- $F\n--- $J", "Pod/a@1 Pod/a@2")]
#[case::list(
    "apiVersion: v1\nitems:\n- $F\n# note\n\n- apiVersion: v1\n# note\n  kind: Node\n  x: |\n    - a\n    ---\nkind: List\n",
    "Pod/a@3 Node/-@6"
)]
#[case::indented_list("kind: List\napiVersion: v1\nitems: # all\n  - $F\n  -\n    $F\n", "Pod/a@4 Pod/a@5")]
#[case::typed_list("apiVersion: v1\nitems:\n- metadata:\n    name: a\nkind: PodList\n", "Pod/a@3")]
#[case::nested_list(
    "kind: List\napiVersion: v1\nitems:\n- kind: List\n  apiVersion: v1\n  items:\n  - $F\n",
    "Pod/a@7"
)]
#[case::flow_list("{kind: List, apiVersion: v1, items: [\n$F,\n$F]}", "Pod/a@2 Pod/a@3")]
#[case::anchor_in_an_item(
    "apiVersion: v1\nitems:\n- $F\n- &p $F\n- <<: *p\n  kind: Node\nkind: List\n",
    "Pod/a@3 Pod/a@4 Node/a@5"
)]
#[case::anchor_above_the_items(
    "apiVersion: &v v1\nkind: List\nitems:\n- {apiVersion: *v, kind: Pod}\n",
    "Pod/-@4"
)]
#[case::appended_lists(
    "apiVersion: v1\nitems: []\nkind: List\napiVersion: v1\nitems:\n- $F\nkind: List\n$Y",
    "Pod/a@6 Pod/a@8"
)]
#[case::appended_objects(
    "$Y$Y",
    "Pod/a@1 Pod/a@4 f:4: missing `---` between objects; kubectl would merge them"
)]
#[case::duplicate_key("apiVersion: v1\nkind: Service\nmetadata:\n  name: 7\n  name: b\n", "Service/b@1")]
#[case::sequence("- $F\n- $F\n", "Pod/a@1 Pod/a@2")]
#[case::json_stream("$J$J\n\n$J\n---\n$Y", "Pod/a@1 Pod/a@1 Pod/a@3 Pod/a@5")]
#[case::json_array("[\n$J,\n$J]", "Pod/a@2 Pod/a@3")]
#[case::json_typed(
    r#"{"kind":"PodList","apiVersion":"v1","items":[{"metadata":{"name":"\"}]"}}]}"#,
    "Pod/\"}]@1"
)]
#[case::almost_json(r#"{"apiVersion": v1, "kind": "Pod",}"#, "Pod/-@1")]
#[case::warnings(
    "Warning: v1 Endpoints is deprecated\nW0102 15:04:05.0 1 x.go:1] y\n$J",
    "Pod/a@3 skipped 2 message lines"
)]
#[case::failure(
    "$YError from server: no\n",
    "Pod/a@1 f:4: the input may be incomplete: Error from server: no"
)]
#[case::helm(
    "Pulled: x\nDigest: y\nNAME: r\n---\n$YNOTES:\n1. a: b: c\n",
    "Pod/a@5 skipped 1 non-Kubernetes document, 4 message lines"
)]
#[case::logs(
    "$J\n==== START logs for c ====\n$J\n---\n{==== END logs for c ====\n$J",
    "Pod/a@1 Pod/a@6 skipped 1 log section"
)]
#[case::pasted("level=WARN msg=x\n```yaml\n$Y```\n", "Pod/a@3 skipped 3 message lines")]
#[case::misspelled(
    "apiVersion: v1\nkind: service\n",
    "service/-@1 f:1: ignoring unknown kind \"service\" in version \"v1\""
)]
#[case::other_group("apiVersion: serving.knative.dev/v1\nkind: Service\nspec: 7\n", "Service/-@1")]
fn every_layout_is_read_in_every_encoding(#[case] text: &str, #[case] expected: &str) {
    let text = expand(text);
    let windows_text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16_little_endian: Vec<u8> = windows_text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let utf16_big_endian = windows_text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [
        text.into_bytes(),
        windows_text.into_bytes(),
        gzip(&utf16_little_endian),
        utf16_little_endian,
        utf16_big_endian,
    ] {
        assert_eq!(outcome_of_bytes(bytes), expected);
    }
}

#[rstest]
#[case::empty("", "f: no Kubernetes objects found")]
#[case::unrelated("a: 1\n", "f: no Kubernetes objects found; skipped 1 non-Kubernetes document")]
#[case::yaml("$Y---\n\na: 1\n\nb: c: d\n", "f:8: invalid YAML")]
#[case::after_items("apiVersion: v1\nitems:\n- $F\n- $F\nkind: a: b\n", "f:5: invalid YAML")]
#[case::json(
    "[$J,\n{\"apiVersion\": \"v1\", \"kind\": \"Pod\",\n\"a\" 1}]",
    "f:3: invalid JSON: expected `:`"
)]
#[case::template("$Yspec:\n  a: {{ .Values.a }}\n", "f:5: this looks like an unrendered template")]
#[case::truncated_yaml("apiVersion: v1\nitems:\n- $F\n", "f:1: the input is truncated")]
#[case::truncated_json("{\"items\": [$J,\n{\"a", "f:2: the input is truncated")]
#[case::no_kind("$Y---\nspec: {}\n", "f:5: the object has no kind")]
#[case::no_version("kind: Deployment\nmetadata: {}\n", "f:1: the object has no apiVersion")]
#[case::mapping(
    "$Y---\napiVersion: v1\nkind: Service\nmetadata: {name: wéb}\n\nspec:\n  selector:\n    matchLabels:\n      a: b\n",
    "f:11: Service \"wéb\": spec.selector.matchLabels: invalid type: map, expected a string"
)]
#[case::scalar(
    "{\"apiVersion\": \"v1\", \"kind\": \"Service\",\n\"spec\": {\"ports\": [{\"port\": 1},\n{\"port\": \"80\"}]}}",
    "f:3: Service \"\": spec.ports[1].port: invalid type: string"
)]
#[case::no_break_space("apiVersion:\u{a0}v1\nkind: Pod\n", "f:1: invalid YAML: found a no-break space")]
#[case::comment_above_json("// a Pod\n{\n\"kind\": \"Pod\"\n}", "f:1: found a `//` or `/*` comment")]
#[case::comment_in_json("{\"a\": \"http://b\",\n\"kind\": \"Pod\", /* c */\n\"d\": 1}", "f:2: found a `//`")]
#[case::unquoted(
    "apiVersion: v1\nkind: Service\nspec:\n  selector: {a.b/version: 1.0}\n",
    "f:4: Service \"\": spec.selector.a.b/version: expected a string, but 1.0 is not a string; put it in quotes: \"1.0\""
)]
#[case::zip("PK\x03\x04", "f: zip is not supported")]
#[case::binary("a\0b\0", "f:1: the text is not UTF-8")]
fn errors_name_the_line_and_the_cause(#[case] text: &str, #[case] expected: &str) {
    let error = outcome_of_bytes(expand(text));
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn yaml_scalars_are_parsed_as_kubectl_parses_them() {
    let text = expand(
        "$Ydata:\n  mode: 0644\n  month: 08\n  max: 100000000000000000000\n  9000: yes\n  script: |\n    a\n\n    # b\n",
    );
    let mut object = Value::Null;
    read_bytes("f", text.as_bytes(), &mut |item| serde_json::from_slice(item.json).map(|read| object = read))
        .unwrap();
    assert_eq!(
        object["data"],
        json!({"mode": 420, "month": 8, "max": 1e20, "9000": true, "script": "a\n\n# b\n"})
    );
}

#[test]
fn comments_hide_neither_an_anchor_nor_the_line_of_an_error() {
    let comments = "  # old\n".repeat(33);
    let list =
        format!("apiVersion: v1\nitems:\n- spec:\n{comments}    a: &a b\n  apiVersion: v1\n  kind: Pod\n");
    let service = "- apiVersion: v1\n  kind: Service\n  metadata: {name: *a}\nkind: List\n";
    assert_eq!(outcome_of_bytes(list + service), "Pod/-@3 Service/b@40");
    let error =
        outcome_of_bytes(format!("apiVersion: v1\nkind: Service\nspec:\n  ports:\n{comments}  - port: x\n"));
    assert!(error.starts_with("f:38: "), "{error}");
}

#[rstest]
#[case("apiVersion: v1\nitems: null\nkind: PodList\n")]
#[case(r#"{"kind": "PodList", "apiVersion": "v1", "items": []}"#)]
fn an_empty_typed_list_records_its_kind_in_the_summary(#[case] text: &str) {
    let summary = read_bytes("f", text.as_bytes(), &mut |_| Ok(())).unwrap();
    assert_eq!((summary.objects, summary.has("", "Pod"), summary.has("", "Node")), (0, true, false));
}

#[test]
fn a_bundle_reads_the_same_as_a_directory_and_as_an_archive() {
    let files = [
        ("._pods.json", "\0apiVersion"),
        ("broken.json", "{\"a\": "),
        ("errors.json", "[\"forbidden\"]"),
        ("shop/pods.json", "$J"),
        ("shop/web-1/logs.txt", "$J"),
        ("tsconfig.json", "{\n/* This kind of metadata is optional. */\n\"strict\": true}"),
        ("values.yaml", "kind: Deployment\n"),
        ("version.json", "{\"major\": \"1\"}"),
    ];
    let directory = directory(&files);
    let expected = "Pod/a@1 skipped 2 unrelated files, 5 non-Kubernetes documents";
    assert_eq!(outcome(|sink| read(&[directory.path().to_owned()], sink)), expected);
    assert_eq!(outcome_of_bytes(archive(&files)), expected);
    let packed = gzip(&archive(&files));
    assert_eq!(outcome_of_bytes(&packed), expected);
    assert!(outcome_of_bytes(&packed[..packed.len() - 4]).starts_with("f: "));
}

#[test]
fn a_damaged_object_in_a_bundle_is_an_error() {
    let error = outcome_of_bytes(archive(&[("a.json", "$J"), ("b\x1b.yaml", "$Ya: b: c\n")]));
    assert!(error.starts_with("f:b\\u{1b}.yaml:4: invalid YAML"), "{error}");
}

#[test]
fn the_templates_of_a_chart_are_skipped() {
    let error =
        outcome_of_bytes(archive(&[("c/Chart.yaml", "apiVersion: v2\n"), ("c/templates/a.yaml", "$Y")]));
    assert!(error.contains("no Kubernetes objects") && error.contains("helm template"), "{error}");
}

#[test]
fn read_with_continues_after_damaged_input_and_skips_excluded_paths() {
    let root = directory(&[
        ("a.yaml", "kind: ConfigMap\nmetadata: {}\n---\n$Ya: b: c\n---\n$Y"),
        ("b.tgz", "PK\x03\x04"),
        ("old/c.yaml", "$Ya: b: c\n"),
        ("z.yaml", "$Y"),
    ]);
    let options =
        Options { is_excluded: &|path| path.ends_with("old"), keep_going: true, ..Options::default() };
    let summary = read_with(&[root.path().to_owned()], options, &mut |_| Ok(())).unwrap();
    let lines: Vec<_> = summary.unread.iter().map(|unread| (unread.line, unread.cause)).collect();
    assert_eq!(lines, [Some(1), Some(7), None].map(|line| (line, UnreadCause::Error)));
    assert_eq!(summary.objects, 2);
    assert!(read_with(&[root.path().join("a.yaml")], options, &mut |_| Ok(())).is_err());
}

#[test]
fn a_kustomization_is_read_only_if_it_needs_no_rendering() {
    let root = directory(&[
        ("base/kustomization.yaml", "resources: [a.yaml]"),
        ("base/a.yaml", "$Y"),
        ("kustomization.yaml", "resources: []"),
        ("part/kustomization.yaml", "kind: Component\nnamespace: a"),
        ("prod/kustomization.yml", "resources: [../base]"),
        ("prod/patches/a.yaml", "$Y"),
    ]);
    let summary = read(&[root.path().to_owned()], &mut |_| Ok(())).unwrap();
    assert_eq!((summary.objects, summary.unread.len()), (1, 2));
    let error = outcome(|sink| read(&[root.path().join("prod")], sink));
    assert!(error.contains("no Kubernetes objects") && error.contains("kubectl kustomize"), "{error}");
    let found = top_level(&kustomizations(root.path(), &|_| false).unwrap());
    assert_eq!(
        found.iter().map(Kustomization::directory).collect::<Vec<_>>(),
        [root.path(), &root.path().join("prod")]
    );
}

#[test]
fn input_past_a_limit_is_rejected() {
    let aliases =
        |count| expand(&format!("$Ya: &a {}\nb: [{}]\n---\n", "x".repeat(100_000), "*a,".repeat(count)));
    let nested = |depth| format!("{}1{}", "{\"a\": ".repeat(depth), "}".repeat(depth));
    let megabytes = |count| gzip(&vec![b'x'; 1 << 20]).repeat(count);
    assert_eq!(outcome_of_bytes(expand(&format!("$Ya: {}", nested(95)))), "Pod/a@1");
    let metadata = format!(r#"{{"managedFields": [{{"fieldsV1": {}}}], "name": "a"}}"#, nested(500));
    assert_eq!(
        outcome_of_bytes(format!(r#"{{"apiVersion": "v1", "kind": "Pod", "metadata": {metadata}}}"#)),
        "Pod/a@1"
    );
    for (bytes, expected) in [
        (aliases(20_000).into_bytes(), "aliases expand beyond"),
        (aliases(60).repeat(3).into_bytes(), "aliases expand beyond"),
        (nested(101).into_bytes(), "nesting exceeds"),
        (format!("a: {}", nested(101)).into_bytes(), "nesting exceeds"),
        (megabytes(65), "exceeds the limit"),
        (format!("{{\"a\": [{}1]}}", "{},".repeat(700_000)).into_bytes(), "parsed document"),
        ([gzip(b"==== START logs x\n"), megabytes(1000)].concat(), "decompressed size exceeds"),
        ((0..7).fold(Vec::new(), |bytes, _| gzip(&bytes)), "nested archives exceed"),
    ] {
        let error = outcome_of_bytes(bytes);
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn json_splits_the_same_in_chunks_of_any_size() {
    let text = expand(
        "{\"apiVersion\": \"v1\", \"items\" : [\n$J,\n{\"items\": [\"\\\\\\\"}]\"]}], \"kind\": \"List\"}",
    );
    let split = |size| {
        let (mut splitter, mut pieces) = (JsonSplitter::new(1), Vec::new());
        let steps: Vec<Step> =
            text.as_bytes().chunks(size).map(|chunk| splitter.push(chunk, &mut pieces)).collect();
        std::assert_matches!(steps.last(), Some(Step::Ended(_)));
        assert_eq!(pieces.len(), 3);
        format!("{pieces:?}")
    };
    for size in 1..20 {
        assert_eq!(split(size), split(text.len()));
    }
}

#[test]
fn control_characters_are_escaped() {
    assert_eq!(
        service_client::terminal::printable("\x1b[31mé\n\u{9b}\u{202e}"),
        "\\u{1b}[31mé\\n\\u{9b}\\u{202e}"
    );
}
