# shellcheck shell=bash
# Shared by CI and the release checks. They continue after a failed step, so that one run shows every failure.

results=()
failed=0

# step COMMAND...: runs a command, records its result and its time, and sets last_status. `set -e` does not apply within the command.
step() {
    local started=$SECONDS result=passed
    last_status=0
    "$@" || last_status=$?
    if ((last_status != 0)); then
        result=FAILED
        failed=1
    fi
    results+=("$(printf '%s in %4d s: %s' "$result" $((SECONDS - started)) "$*")")
    echo "==> ${results[-1]}"
}

# Lists the steps, and exits with status 1 if any of them failed.
finish() {
    echo "==> $0 took $SECONDS s"
    printf '    %s\n' "${results[@]}"
    exit "$failed"
}

# Every step selects the same packages and features, so the tests are compiled once. Many tests wait, so more run than there are cores.
# FULL_TESTS adds the seeds and sizes that a plain `cargo test` omits.
cargo_test() {
    FULL_TESTS=1 RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 2))} \
        cargo test --workspace --features service-tests/promql --locked --no-fail-fast "$@"
}
