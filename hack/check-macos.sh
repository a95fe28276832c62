#!/usr/bin/env bash
# Type-checks the program and its tests for Apple silicon from any system. Nothing is linked or run.
# Needs that target's standard library: rustup target add aarch64-apple-darwin
set -euo pipefail
cd "$(dirname "$0")/.."

# A type check needs no object code, so the C parts (ring, mimalloc, psm) are skipped and no Apple SDK is required.
target=aarch64-apple-darwin
overrides=()
for library in $(cargo metadata --locked --format-version 1 | jq -r '.packages[].links | strings | select(test("^(ring|mimalloc)"))'); do
    overrides+=(--config "target.$target.$library.rustc-link-lib=[]")
done
CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true \
    cargo check --workspace --all-targets --locked --profile quick --target "$target" "${overrides[@]}" "$@"
