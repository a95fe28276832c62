//! Compares the rendered rules of a node with committed files, so that every change is visible in review.
//!
//! `UPDATE_DOCS=1` regenerates the files.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use rstest::rstest;
use serde_json::Value;
use service_api::address::Family;
use service_proxy::{
    agent::Settings,
    config::{LocalTraffic, RuleSettings},
    dump::{self, OutputFormat},
};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kernel/dry_run").join(name)
}

fn rules(format: OutputFormat, node: &str) -> Result<String, dump::DumpError> {
    let pods = ["10.7.0.0/16", "fd00:70::/64"].map(|net| net.parse().unwrap());
    let settings = Settings {
        node_name: node.to_owned(),
        families: vec![Family::V4, Family::V6],
        rules: RuleSettings {
            local_traffic: LocalTraffic::ClusterCidrs(pods.to_vec()),
            ..RuleSettings::default()
        },
        ..Settings::default()
    };
    let list: Value = serde_saphyr::from_str(&std::fs::read_to_string(file("dump.yaml")).unwrap()).unwrap();
    let mut objects = dump::Objects::default();
    for item in list["items"].as_array().unwrap() {
        let group = item["apiVersion"].as_str().unwrap().split_once('/').map_or("", |(group, _)| group);
        objects.add(group, item["kind"].as_str().unwrap(), item.to_string().as_bytes()).unwrap();
    }
    dump::rules(&objects, &settings, format)
}

#[rstest]
#[case(OutputFormat::Nft, "rules.nft")]
#[case(OutputFormat::Iptables, "rules.iptables")]
#[case(OutputFormat::Json, "rules.json")]
fn the_rendered_rules_match_the_committed_files(#[case] format: OutputFormat, #[case] name: &str) {
    let text = rules(format, "one").unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(file(name), &text).unwrap();
    }
    let committed = std::fs::read_to_string(file(name)).unwrap();
    for (at, (new, old)) in text.lines().zip(committed.lines()).enumerate() {
        assert_eq!(new, old, "line {} of {name}", at + 1);
    }
    assert_eq!(text, committed, "the rendered rules and {name} differ in length");
}

#[test]
fn an_unknown_node_is_named_in_the_error() {
    let error = rules(OutputFormat::Nft, "other").unwrap_err().to_string();
    assert!(error.contains("\"other\""), "{error}");
}

/// Asserts that a program accepts the rules, in a new network namespace whose tables are empty.
fn assert_accepted(program: &str, arguments: &[&str], text: &str) {
    let input = std::env::temp_dir().join(format!("scm-dry-run-{}-{}", std::process::id(), arguments.len()));
    std::fs::write(&input, text).unwrap();
    let output = Command::new("unshare")
        .args(["--net", program])
        .args(arguments)
        .stdin(std::fs::File::open(&input).unwrap())
        .output()
        .unwrap();
    std::fs::remove_file(&input).unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{program} {arguments:?}: {error}");
}

#[test]
#[ignore = "needs root, unshare and nft"]
fn nft_accepts_the_output() {
    assert_accepted("nft", &["--check", "-f", "-"], &rules(OutputFormat::Nft, "one").unwrap());
}

#[test]
#[ignore = "needs root, unshare and iptables"]
fn iptables_restore_accepts_the_output() {
    let text = rules(OutputFormat::Iptables, "one").unwrap();
    let (v4, v6) = text.split_once("# for ip6tables-restore --noflush\n").unwrap_or((&text, ""));
    assert_accepted("iptables-restore", &["--test", "--noflush"], v4);
    assert_accepted("ip6tables-restore", &["--test", "--noflush"], v6);
}
