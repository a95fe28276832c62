#!/usr/bin/env bash
# Checks that `cargo test --workspace` can reuse every crate that `cargo build` compiled. It builds nothing.
set -euo pipefail
cd "$(dirname "$0")/.."

# Prints each crate with its features.
crates() {
    cargo tree --locked --color never --prefix none --format '{p} [{f}]' "$@" | sed 's/ (\*)$//' | sort -u
}

# A crate's features in a macro or a build script could hide a change in the program, so the program is also compared alone.
for edges in normal,no-proc-macro normal,build; do
    built=$(crates --edges "$edges")
    tested=$(crates --edges "$edges,dev" --workspace)
    rebuilt=$(comm -23 <(echo "$built") <(echo "$tested"))
    if [[ -n $rebuilt ]]; then
        echo "error: the tests add features to these crates, and so compile them and their dependents again:"
        echo "$rebuilt"
        echo "Find the feature with 'cargo tree --workspace --edges features --invert CRATE'. Drop it, or enable it in manager/Cargo.toml."
        exit 1
    fi >&2
done
