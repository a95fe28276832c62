#!/usr/bin/env bash
# Runs the tests that need more than Rust, reusing the build of `cargo test --workspace`. Needs root on Linux.
#
# Usage: hack/test-real.sh [STAGE...]     (default: all three)
#   ignored      the #[ignore] tests, except those of the cluster
#   any-server   the tests that use the lab by default, on kube-apiserver instead
#   cluster      the tests on a cluster with real kubelets
set -euo pipefail
cd "$(dirname "$0")/.."

(($#)) || set -- ignored any-server cluster
for stage; do
    if [[ ! $stage =~ ^(ignored|any-server|cluster)$ ]]; then
        echo "error: unknown stage '$stage'; expected ignored, any-server or cluster" >&2
        exit 2
    fi
done
if ((EUID != 0)); then
    echo "error: these tests need root, to create network and mount namespaces" >&2
    exit 2
fi

# Assigned first: eval would hide a failed installation.
exports=$(hack/install-tools.sh)
eval "$exports"
CLIENTS_DIR=$(hack/install-clients.sh)
export CLIENTS_DIR

status=0
# Always --workspace: selecting a package would change the dependencies' features and rebuild them.
cargo_test() {
    cargo test --workspace --locked --no-fail-fast "$@" || status=1
}

# The name of every integration test binary.
test_binaries() {
    git ls-files --cached --others --exclude-standard '*.rs' |
        sed -nE '/\/src\//d; s,.*/tests/([^/]+)(/main)?\.rs$,\1,p' | sort -u
}

# side_by_side BINARY COMMAND...: runs the ignored tests of BINARY and COMMAND at the same time, and prints their output in turn.
side_by_side() {
    local log beside
    log=$(mktemp)
    "${@:2}" >"$log" 2>&1 &
    beside=$!
    cargo_test --test="$1" -- --ignored
    wait "$beside" || status=1
    cat "$log"
    rm "$log"
}

# Binaries that would leave a core idle run in pairs. Those that measure gaps in traffic run alone.
ignored_tests() {
    local targets run=(cargo test --workspace --locked --no-fail-fast)
    mapfile -t targets < <(test_binaries | sed -E '/^(cluster|allocation|lab|controllers|commands|manifests|page)$/d; s/^/--test=/')
    cargo_test --lib "${targets[@]}" -- --ignored
    side_by_side allocation "${run[@]}" --test=lab -- --ignored
    side_by_side controllers nice "${run[@]}" --test={commands,manifests,page} -- --ignored
}

# The modules of a test binary that start whichever server the environment selects, as test filters.
any_server_modules() {
    grep -rlE '(ApiServer|Beside)::start\(' "tests/tests/$1" | cut -d/ -f4 | sed -E 's/(\.rs)?$/::/' | sort -u
}

for stage; do
    SECONDS=0
    case $stage in
    ignored) ignored_tests ;;
    any-server)
        for main in tests/tests/*/main.rs; do
            binary=$(basename "$(dirname "$main")")
            mapfile -t modules < <(any_server_modules "$binary")
            if ((${#modules[@]})); then cargo_test --test "$binary" -- "${modules[@]}"; fi
        done
        ;;
    cluster) cargo_test --test cluster -- --ignored --test-threads 1 ;;
    esac
    echo "==> $stage took $SECONDS s"
done
exit "$status"
