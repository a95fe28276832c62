//! Checks on random input that the fast YAML parser gives the same results as the YAML library. Set `PROPTEST_CASES` for a longer run.

use std::fmt::Write as _;

use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::to_json;

fn parse_with_library(text: &str) -> Option<Value> {
    crate::source::library::parse(text).ok()
}

fn parse_with_fast_path(text: &str) -> Option<Value> {
    to_json(text).map(|json| serde_json::from_slice(&json).unwrap_or_else(|error| panic!("{error}: {text}")))
}

/// Prints a value as kubectl does: keys are sorted, and a list has the same indentation as its key.
fn print_like_kubectl(value: &Value, indent: usize, out: &mut String) {
    let pad = " ".repeat(indent);
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let _ = write!(out, "{pad}{}:", scalar(&Value::from(key.as_str())));
                print_after_key(value, indent, out);
            }
        }
        Value::Array(items) => {
            for item in items {
                let mut text = String::new();
                match item {
                    Value::Object(map) if !map.is_empty() => print_like_kubectl(item, indent + 2, &mut text),
                    _ => text = format!("{pad}  {}\n", scalar(item)),
                }
                text.replace_range(indent..=indent, "-");
                out.push_str(&text);
            }
        }
        _ => {
            let _ = writeln!(out, "{pad}{}", scalar(value));
        }
    }
}

fn print_after_key(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            out.push('\n');
            print_like_kubectl(value, indent + 2, out);
        }
        Value::Array(items) if !items.is_empty() => {
            out.push('\n');
            print_like_kubectl(value, indent, out);
        }
        Value::String(text)
            if text.contains('\n') && !text.starts_with([' ', '\n']) && !text.ends_with("\n\n") =>
        {
            let pad = " ".repeat(indent + 2);
            out.push_str(if text.ends_with('\n') { " |\n" } else { " |-\n" });
            for line in text.trim_end_matches('\n').split('\n') {
                let _ = if line.is_empty() { writeln!(out) } else { writeln!(out, "{pad}{line}") };
            }
        }
        _ => {
            let _ = writeln!(out, " {}", scalar(value));
        }
    }
}

/// Prints a scalar. A string is printed without quotes if the library reads the unquoted text as the same string.
fn scalar(value: &Value) -> String {
    let Value::String(text) = value else { return value.to_string() };
    let plain = parse_with_library(&format!("a: {text}\n"))
        .is_some_and(|parsed| parsed == json!({"a": text}))
        && parse_with_library(&format!("- {text}\n")).is_some_and(|parsed| parsed == json!([text]))
        && parse_with_library(&format!("{text}: 1\n")).is_some_and(|parsed| parsed == json!({text: 1}))
        && !text.contains('\n');
    if plain { text.clone() } else { value.to_string() }
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z]{1,6}",
        "[A-Za-z0-9:./=_@~ ,{}\"'#*&!|>%`?+-]{0,8}",
        "[0-9a-fA-FxoetnTZ:.+_-]{1,8}",
        "[a-z \u{e4}\u{20ac}\u{1f600}\u{85}\u{2028}\t]{0,4}",
        "([a-z ]{0,3}\n){1,3}[a-z]{0,2}",
        prop::sample::select(vec![
            "true",
            "no",
            "null",
            "~",
            "1e3",
            "0x1f",
            "0o7",
            "1_000",
            "12:30",
            "2026-01-01",
            ".inf",
            "-.nan",
            "nan",
            "-inf",
            "1.5",
            "007",
            "-0",
            "10.96.0.1",
            "100m",
            "6fd96989f4",
            "--v=6",
            "-c",
            "f:spec",
            "k:{\"type\":\"Ready\"}",
            ".",
            "<<",
            "=",
            "a: b",
            "a #b",
            "- a",
            "",
            " ",
            "@x",
            "12345678901234567890",
            "0b1",
            "1,5",
            "0123abcd",
            "00000002-0000-4000-8000-000000000001",
            "10.96.0.0/12",
            "2001:db8::1",
        ])
        .prop_map(ToOwned::to_owned),
    ]
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        text().prop_map(Value::String),
        any::<i32>().prop_map(Value::from),
        any::<bool>().prop_map(Value::from),
        Just(Value::Null),
        Just(json!({})),
        Just(json!([])),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4)
                // Kubernetes objects have no directly nested lists.
                .prop_map(|items| items
                    .into_iter()
                    .filter(|item| !item.is_array() || item == &json!([]))
                    .collect()),
            prop::collection::btree_map(text(), inner, 0..4)
                .prop_map(|map| Value::Object(map.into_iter().collect::<Map<_, _>>())),
        ]
    })
}

const SAMPLE: &str = "a:\n  b: 1\n  c: |\n    x\n\n     z\n  d:\n  - e: 'f'\n    g: \"h\"\n  - 10m\n  - |-\n    i\nj: {}\nk:\n  - -l\n";

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Tries one edit at every position of a valid document.
    #[test]
    fn edited_documents_agree_with_the_library(
        inserted in prop_oneof![text(), "[ \n\r\t:#|'\"\\\\a0.\u{fffe}-]{0,4}"],
        removed in 0..4usize,
    ) {
        for at in 0..=SAMPLE.len() - removed {
            let text = [&SAMPLE[..at], &inserted, &SAMPLE[at + removed..]].concat();
            if let Some(parsed) = parse_with_fast_path(&text) {
                prop_assert_eq!(Some(parsed), parse_with_library(&text), "{:?}", text);
            }
        }
    }

    #[test]
    fn the_fast_path_agrees_with_the_library_on_kubectl_output(value in value(), indent in 0..3usize) {
        let value = json!({"a": value});
        let mut text = String::new();
        print_like_kubectl(&value, indent, &mut text);
        if let Some(parsed) = parse_with_fast_path(&text) {
            prop_assert_eq!(Some(parsed), parse_with_library(&text), "{}", text);
        }
    }

    /// For lines in any order and with any indentation, the fast path either declines or agrees with the library.
    #[test]
    fn the_fast_path_agrees_with_the_library_on_arbitrary_lines(
        lines in prop::collection::vec((0..4usize, prop::bool::ANY, prop::option::of("[a-z]{1,2}"), text()), 1..6),
    ) {
        let text: Vec<String> = lines
            .iter()
            .map(|(indent, dash, key, value)| {
                let (dash, key) = (if *dash { "- " } else { "" }, key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default());
                format!("{}{dash}{key}{value}\n", " ".repeat(indent * 2))
            })
            .collect();
        let text = text.concat();
        if let Some(parsed) = parse_with_fast_path(&text) {
            prop_assert_eq!(Some(parsed), parse_with_library(&text), "{}", text);
        }
    }
}

#[test]
fn whitespace_around_a_value_is_not_part_of_it() {
    for text in ["a:  x\n", "a:  \u{1f600}\n", "a: x \n", "a:\n-  x\n"] {
        assert!(
            parse_with_fast_path(text).is_none_or(|parsed| Some(parsed) == parse_with_library(text)),
            "{text:?}"
        );
    }
}

#[test]
fn a_pod_printed_by_kubectl_takes_the_fast_path() {
    let text = "  apiVersion: v1
  kind: Pod
  metadata:
    annotations:
      example.com/script: |
        #!/bin/sh
        if true; then

          echo 'hello: world'
        fi
      example.com/text: |-
        one
        two
    creationTimestamp: \"2026-01-01T00:00:00Z\"
    generateName: web-6fd96989f4-
    labels:
      app: web
      pod-template-hash: 6fd96989f4
    managedFields:
    - apiVersion: v1
      fieldsType: FieldsV1
      fieldsV1:
        f:metadata:
          f:labels:
            .: {}
            f:app: {}
        f:status:
          f:conditions:
            k:{\"type\":\"Ready\"}:
              .: {}
              f:type: {}
      manager: kubelet
      operation: Update
      time: \"2026-01-01T00:00:01Z\"
    name: web-6fd96989f4-x7k2p
    namespace: demo
  spec:
    containers:
    - args:
      - --secure-port=0
      - -c
      - 'it''s: quoted'
      - \"tab\\tand \\\"quotes\\\"\"
      env:
      - name: EMPTY
        value: \"\"
      - name: NUMBER
        value: \"8080\"
      image: registry.example.com/team/web:v1.2.3
      ports:
      - containerPort: 8080
        name: http
        protocol: TCP
      resources:
        limits:
          cpu: 100m
          memory: 512Mi
      securityContext: {}
    tolerations: []
  status:
    conditions:
    - lastProbeTime: null
      lastTransitionTime: \"2026-01-01T00:00:02Z\"
      status: \"True\"
      type: Ready
    phase: Running
    podIP: 10.1.0.7
    podIPs:
    - ip: 10.1.0.7
    - ip: fd00::7
";
    let parsed = parse_with_fast_path(text).expect("the fast path reads kubectl's output");
    assert_eq!(Some(&parsed), parse_with_library(text).as_ref());
    assert_eq!(parsed["metadata"]["annotations"]["example.com/text"], "one\ntwo");
    assert_eq!(parsed["spec"]["containers"][0]["args"][2], "it's: quoted");
}
