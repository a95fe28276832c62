//! Lets kubectl print random objects as YAML, and demands the same values back from every reader.

use std::process::Command;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_client::settings_file;
use service_tests::{faults::seeds::seeds_in, require};

const OBJECTS_PER_SEED: usize = 100;
/// The pieces of strings. Each means something to YAML, or to the splitter of the manifests' reader.
#[rustfmt::skip]
const PIECES: &[&str] = &[
    "0", "1", "7", "08", "41", "7093", "e", "E", "e+", "e-", ".", "_", "-", "+", "0x", "0X", "0o", "0b", "f", "inf", "Inf", "nan", "NaN", "y", "N",
    "yes", "no", "on", "off", "true", "false", "null", "~", "2001-01-01", "T10:00:00Z", "1:30", ":", ": ", " ", "  ", "\t", "\n", "\n\n", "\r",
    "#", " #", "- ", "---", "...", "? ", "[", "]", "{", "}", ",", "&a", "*a", "!", "|", ">", "'", "\"", "\\", "%", "@", "`", "=", "é", "\u{a0}",
    "\u{1F600}", "\u{1b}", "items:", "kind: Pod", "a few words that make a long line", "Error from server", "{{ x }}", "// c",
];

fn string(random: &mut StdRng) -> String {
    let length = *[0, 1, 1, 2, 2, 3, 4, 6, 30].choose(random).unwrap();
    let text: String = (0..length).map(|_| *PIECES.choose(random).unwrap()).collect();
    match random.random_range(0..8) {
        // A short commit hash, half of whose digits are zeros, ones or the letter of an exponent.
        0 => (0..7).map(|_| char::from(*b"0123456789abcdef0011eeee".choose(random).unwrap())).collect(),
        1 => format!("{}e{}", random.random_range(0..999), random.random_range(0..9999)),
        2 => text.chars().map(|c| if random.random() { c.to_ascii_uppercase() } else { c }).collect(),
        _ => text,
    }
}

fn value(random: &mut StdRng, depth: u32) -> Value {
    let length = random.random_range(0..6);
    match random.random_range(0..if depth == 0 { 8 } else { 14 }) {
        0 => json!(random.random::<bool>()),
        1 => json!(random.random::<i64>() >> random.random_range(0..64)),
        2 => json!(f64::from(random.random::<i32>()) / 8.0),
        3..8 => json!(string(random)),
        8..10 => (0..length).map(|_| value(random, depth - 1)).collect(),
        _ => (0..length).map(|_| (string(random), value(random, depth - 1))).collect(),
    }
}

fn kubectl(arguments: &[&str], directory: &tempfile::TempDir) -> String {
    let output = Command::new("kubectl").args(arguments).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn read_manifests(text: &str, directory: &tempfile::TempDir) -> Vec<Value> {
    let (file, mut objects) = (directory.path().join("printed.yaml"), Vec::new());
    std::fs::write(&file, text).unwrap();
    service_commands::input::read(&[file], &mut |item| {
        serde_json::from_slice(item.json).map(|one| objects.push(one))
    })
    .unwrap_or_else(|error| panic!("{error}\n{text}"));
    objects
}

#[test]
#[ignore = "needs kubectl"]
fn every_reader_gets_back_the_values_that_kubectl_printed() {
    require::programs(&["kubectl"]);
    for seed in seeds_in("YAML_SEEDS", 20) {
        let (random, directory) = (&mut StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
        let object = |number| {
            let metadata = json!({"name": format!("object-{number:03}")});
            json!({"apiVersion": "example.com/v1", "kind": "Sample", "metadata": metadata, "spec": value(random, 4)})
        };
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter((0..OBJECTS_PER_SEED).map(object))});
        std::fs::write(directory.path().join("list.json"), list.to_string()).unwrap();
        let print =
            |format| kubectl(&["label", "--local", "-f", "list.json", "a=b", "-o", format], &directory);
        // kubectl prints the objects without separators.
        let text = print("yaml").replace("\napiVersion:", "\n---\napiVersion:");
        let expected = serde_json::Deserializer::from_str(&print("json"))
            .into_iter()
            .collect::<Result<Vec<Value>, _>>()
            .unwrap();
        let documents: Vec<&str> = text.split_inclusive("\n---\n").collect();
        assert_eq!((documents.len(), expected.len()), (OBJECTS_PER_SEED, OBJECTS_PER_SEED));

        // `kubectl get` prints the same text as the items of a list.
        let item = |document: &&str| {
            let lines = document.trim_suffix("---\n").split_inclusive('\n');
            let indented: String =
                lines.flat_map(|line| [if line == "\n" { "" } else { "  " }, line]).collect();
            indented.replacen(' ', "-", 1)
        };
        let items =
            format!("apiVersion: v1\nitems:\n{}kind: List\n", documents.iter().map(item).collect::<String>());
        let body = |document: &&str| {
            let (json, _) = service_lab_machinery::decode::yaml_to_json(document.as_bytes()).unwrap();
            serde_json::from_slice(&json).unwrap()
        };
        for (reader, objects) in [
            ("manifests", read_manifests(&text, &directory)),
            ("dumps", read_manifests(&items, &directory)),
            ("settings", settings_file::documents(&text).unwrap()),
            ("the lab", documents.iter().map(body).collect()),
        ] {
            assert_eq!(objects.len(), OBJECTS_PER_SEED, "seed {seed}, {reader}");
            for ((object, expected), document) in objects.iter().zip(&expected).zip(&documents) {
                assert_eq!(object, expected, "seed {seed}, {reader}:\n{document}");
            }
        }
    }
}
