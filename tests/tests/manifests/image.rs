//! Checks that the Dockerfile's build context is complete, and that its image matches the image used in the cluster tests.

use serde_json::Value;

use crate::files::{read, sh};

fn instructions(keyword: &str) -> Vec<String> {
    read("Dockerfile")
        .lines()
        .filter_map(|line| line.strip_prefix(keyword))
        .map(|rest| rest.trim().to_owned())
        .collect()
}

#[test]
fn the_build_context_holds_the_whole_workspace() {
    let ignored = read(".dockerignore");
    let exceptions = ignored.strip_prefix("*\n").unwrap().lines();
    let allowed: Vec<&str> = exceptions
        .map(|line| line.strip_prefix('!').expect("every line of .dockerignore after * should start with !"))
        .collect();
    let directory = tempfile::tempdir().unwrap();
    let stage = directory.path().display();
    for copy in instructions("COPY").iter().filter(|copy| !copy.starts_with("--from")) {
        let (sources, target) = copy.rsplit_once(' ').unwrap();
        assert!(
            sources.split(' ').all(|source| allowed.contains(&source)),
            ".dockerignore excludes {sources}"
        );
        sh(&format!("cp -R {sources} '{stage}/{target}'")).unwrap();
    }
    let cargo = env!("CARGO");
    sh(&format!(
        "'{cargo}' metadata --offline --no-deps --format-version 1 --manifest-path '{stage}/Cargo.toml'"
    ))
    .unwrap();
}

#[test]
fn the_dockerfile_uses_the_workspaces_toolchain() {
    assert_eq!(
        instructions("ARG BUILD_IMAGE="),
        [format!("docker.io/library/rust:{}-bookworm", env!("CARGO_PKG_RUST_VERSION"))]
    );
}

#[test]
fn the_dockerfile_and_the_test_image_have_the_same_configuration() {
    let argument_of = |keyword| instructions(keyword).concat();
    let list = |keyword| serde_json::from_str::<Value>(&argument_of(keyword)).unwrap();
    let dockerfile = serde_json::json!({
        "User": argument_of("USER"),
        "Env": instructions("ENV "),
        "ExposedPorts": {format!("{}/tcp", argument_of("EXPOSE")): {}},
        "Entrypoint": list("ENTRYPOINT"),
        "Cmd": list("CMD"),
    });
    assert_eq!(serde_json::from_str::<Value>(&read("hack/image/config.json")).unwrap(), dockerfile);
}
