#!/usr/bin/env bash
# Regenerates manager/function-order.txt, which tells the linker which functions `run` executes.
# Run it before a release, and after updating Rust or a dependency. Needs Linux, valgrind and binutils.
#
#   SCM_BINARY   a dist binary with symbols (default: a new build)
set -euo pipefail
cd "$(dirname "$0")/.."

program=service-controller-manager
if [[ -z ${SCM_BINARY:-} ]]; then
    cargo rustc --profile dist --locked -p $program --bin $program -- -Cstrip=none
    SCM_BINARY=${CARGO_TARGET_DIR:-target}/dist/$program
fi
exports=$(hack/install-tools.sh kubernetes)
eval "$exports"
# --workspace reuses the tests' build of the dependencies.
cargo build --workspace --locked --example function_order
order=$("${CARGO_TARGET_DIR:-target}/debug/examples/function_order" "$SCM_BINARY")
echo "$order" >manager/function-order.txt
