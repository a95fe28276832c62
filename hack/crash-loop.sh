#!/usr/bin/env bash
# Kills the embedded API server under write load and compares what it answered with what is there:
# hack/crash-loop.sh [ROUNDS (200)] [SEED]
set -euo pipefail
cd "$(dirname "$0")/.."
cargo build --quiet --workspace --features service-tests/tools --bin service-controller-manager --example tools
exec target/debug/examples/tools crash_loop target/debug/service-controller-manager "$@"
