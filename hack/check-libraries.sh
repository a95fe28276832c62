#!/usr/bin/env bash
# Type-checks a program outside the workspace that uses both libraries, and selects its own Kubernetes version.
#
# Usage: hack/check-libraries.sh [FEATURE]     (default: v1_33, the oldest that k8s-openapi has)
set -euo pipefail
cd "$(dirname "$0")/.."

program=$(mktemp -d)
trap 'rm -r "$program"' EXIT
mkdir "$program/src"
cp Cargo.lock "$program"
cat >"$program/Cargo.toml" <<END
[package]
name = "outside"
edition = "2024"

[dependencies]
k8s-openapi = { version = "*", features = ["${1:-v1_33}"] }
service-allocators = { path = "$PWD/allocators", default-features = false }
service-api = { path = "$PWD/api", default-features = false }
END
cat >"$program/src/main.rs" <<'END'
fn main() {
    let mut service = k8s_openapi::api::core::v1::Service::default();
    service_api::service::default(&mut service);
    println!("{service:?} {}", service_allocators::NodePortRange::default());
}
END
cargo check --manifest-path "$program/Cargo.toml" --target-dir "${CARGO_TARGET_DIR:-target}/checks"
