//! Decides whether a container's command really runs. The module does no I/O.
//!
//! The host does not have the programs of most images, so their commands do not run. The exceptions are `busybox` and `agnhost`, whose
//! programs come from the host or from this binary. A pod can also declare with an annotation that its commands exist on the host.

use serde_json::Value;

use crate::agnhost;

/// The annotation that makes a pod's commands run regardless of its images.
const RUN_COMMANDS_ANNOTATION: &str = "/metadata/annotations/lab.service-controller-manager.io~1run-commands";

/// A command to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    /// The program.
    pub(crate) command: String,
    /// Its arguments.
    pub(crate) arguments: Vec<String>,
    /// The container's ephemeral storage limit.
    pub(crate) limit: Option<StorageLimit>,
}

/// How much local storage a container may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageLimit {
    /// The limit in bytes.
    pub(crate) bytes: u64,
    /// The limit as written in the spec.
    text: String,
}

impl StorageLimit {
    /// Returns the kubelet's message for a pod that has exceeded the limit.
    pub(crate) fn eviction_message(&self) -> String {
        format!("Pod ephemeral local storage usage exceeds the total limit of containers {}. ", self.text)
    }
}

/// Whether the host's programs can replace those of a container's image. They never do in an init container, which runs nothing.
pub(crate) fn has_programs(pod: &Value, container: &Value) -> bool {
    let mut init_containers = pod["spec"]["initContainers"].as_array().into_iter().flatten();
    if init_containers.any(|init| init["name"] == container["name"]) {
        return false;
    }
    matches!(name_of_image(container["image"].as_str().unwrap_or_default()), agnhost::NAME | "busybox")
        || pod.pointer(RUN_COMMANDS_ANNOTATION).is_some_and(|value| value == "true")
}

/// Returns the command that the lab runs for a container, if any.
pub(crate) fn program(pod: &Value, container: &Value) -> Option<Program> {
    if !has_programs(pod, container) {
        return None;
    }
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let words =
        |field: &str| container.get(field).and_then(Value::as_array).into_iter().flatten().filter_map(text);
    let mut words: Vec<String> = words("command").chain(words("args")).collect();
    let has_command =
        container.get("command").and_then(Value::as_array).is_some_and(|words| !words.is_empty());
    match name_of_image(container.get("image").and_then(Value::as_str).unwrap_or_default()) {
        agnhost::NAME => {
            if !has_command {
                words.insert(0, agnhost::NAME.to_owned());
            }
            let is_agnhost_binary =
                words.first().is_some_and(|word| matches!(word.as_str(), "/agnhost" | agnhost::NAME));
            // A subcommand that does not run to completion is a server, and the lab runs its built-in servers instead.
            if is_agnhost_binary && !words.get(1).is_some_and(|word| agnhost::runs_to_completion(word)) {
                return None;
            }
            if is_agnhost_binary {
                words[0] = format!("/{}", agnhost::NAME);
            }
        }
        image if image == "busybox" || has_command => {}
        _ => return None,
    }
    // On a cluster, a shell with `stdin: true` and no arguments waits for input. In the lab it would get no input and exit without an
    // explanation, so the lab does not start it.
    if let [shell] = &words[..]
        && matches!(shell.rsplit('/').next(), Some("sh" | "ash" | "bash"))
        && container["stdin"] == true
    {
        return None;
    }
    let mut words = words.into_iter();
    Some(Program { command: words.next()?, arguments: words.collect(), limit: limit(container) })
}

/// The name of an image, without its registry, path, tag and digest.
pub(crate) fn name_of_image(image: &str) -> &str {
    let name = image.rsplit('/').next().unwrap_or_default();
    name.split([':', '@']).next().unwrap_or_default()
}

/// Returns a container's environment variables. Only variables with a literal `value` are included.
pub(crate) fn environment(container: &Value) -> Vec<(String, String)> {
    let all = container.get("env").and_then(Value::as_array).into_iter().flatten();
    all.filter_map(|variable| {
        Some((variable["name"].as_str()?.to_owned(), variable["value"].as_str()?.to_owned()))
    })
    .collect()
}

fn limit(container: &Value) -> Option<StorageLimit> {
    let text = container.pointer("/resources/limits/ephemeral-storage")?.as_str()?;
    Some(StorageLimit { bytes: parse_bytes(text)?, text: text.to_owned() })
}

/// Parses a quantity of bytes in the API server's canonical form: an integer with an optional unit.
fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor = match unit {
        "" => 1,
        "k" => 1000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    #[rstest]
    #[case(json!({"image": "nginx", "command": ["sh", "-c", "x"]}), None)]
    #[case(json!({"image": "busybox:1.37", "args": ["sleep", "3600"]}), Some("sleep 3600"))]
    #[case(json!({"image": "busybox", "command": ["sh", "-c"], "args": ["date"]}), Some("sh -c date"))]
    #[case(json!({"image": "busybox"}), None)]
    #[case(json!({"image": "agnhost", "command": ["/bin/sh", "-c", "sleep 10"]}), Some("/bin/sh -c sleep 10"))]
    #[case(json!({"image": "agnhost", "args": ["netexec"]}), None)]
    #[case(json!({"image": "agnhost", "command": ["/agnhost", "pause"]}), None)]
    #[case(json!({"image": "agnhost", "args": ["dns-suffix"]}), Some("/agnhost dns-suffix"))]
    #[case(json!({"image": "agnhost", "command": ["agnhost"], "args": ["entrypoint-tester", "a"]}), Some("/agnhost entrypoint-tester a"))]
    fn only_busybox_and_agnhost_commands_run_by_default(
        #[case] container: Value,
        #[case] expected: Option<&str>,
    ) {
        let line = |program: Program| [&[program.command], program.arguments.as_slice()].concat().join(" ");
        assert_eq!(program(&json!({}), &container).map(line).as_deref(), expected);
    }

    #[rstest]
    #[case("busybox", "busybox")]
    #[case("busybox:1.37", "busybox")]
    #[case("r.example:5000/e2e/agnhost:2.53", "agnhost")]
    #[case("agnhost@sha256:00", "agnhost")]
    #[case("", "")]
    fn the_image_name_excludes_registry_tag_and_digest(#[case] image: &str, #[case] name: &str) {
        assert_eq!(name_of_image(image), name);
    }

    #[test]
    fn an_annotation_makes_the_commands_of_any_image_run() {
        let pod =
            json!({"metadata": {"annotations": {"lab.service-controller-manager.io/run-commands": "true"}}});
        let container = json!({"image": "x", "command": ["nc", "-l", "80"], "env": [{"name": "A", "value": "1"}, {"name": "B"}],
            "resources": {"limits": {"ephemeral-storage": "5Mi"}}});
        let found = program(&pod, &container).unwrap();
        assert_eq!((found.command.as_str(), found.arguments.len()), ("nc", 2));
        assert_eq!(environment(&container), [("A".to_owned(), "1".to_owned())]);
        let limit = found.limit.unwrap();
        assert_eq!(limit.bytes, 5 << 20);
        assert!(limit.eviction_message().contains("limit of containers 5Mi."));
        assert_eq!(program(&pod, &json!({"image": "x", "args": ["serve"]})), None);
    }

    #[rstest]
    #[case("5Mi", Some(5 << 20))]
    #[case("1000", Some(1000))]
    #[case("2G", Some(2_000_000_000))]
    #[case("5m", None)]
    #[case("", None)]
    fn byte_quantities_are_parsed(#[case] text: &str, #[case] expected: Option<u64>) {
        assert_eq!(parse_bytes(text), expected);
    }
}
