#!/usr/bin/env bash
# Runs every check that .ci/run omits, and lists the results. Needs root, cgroup v1 and a clean checkout.
#
# Usage: hack/release-checks.sh [CHECK...]     (default: all)
#   advisories         no dependency has a known vulnerability; downloads the RustSec database
#   macos              the program and its tests type-check for Apple silicon; see hack/check-macos.sh
#   arm                the demo, `verify` and the proxy work on an emulated arm64 machine; see hack/test-arm.sh
#   libraries          another program can use both libraries with an older Kubernetes version
#   flags              every command keeps the flags and the environment variables of the last release, unless the changelog names them
#   package            the crates can be packaged
#   tests              the slow variants of CI's tests, all seeds of the simulation, and 100 of the control experiment
#   kind               the command of the kind guide passes on kind and Podman, with the binary that it builds for users
#   kustomize-upgrade  an upgrade from the last release, and its rollback, lose no request or object
#   helm-upgrade       the same with the chart and all of its components
#   helm-defaults      the same with the chart's default values and with --reuse-values; an upgrade that needs a decision changes nothing
#   cut-off            Services with kept endpoints lose no request while their kubelets are cut off, and a dead Node is withdrawn
#   move-range         the guide moves the cluster IPs and node ports of a cluster under traffic, which then survives a cold boot
#
# SCM_OLD_BINARY and SCM_BINARY name prebuilt binaries for the last five.
# shellcheck disable=SC2317 # `step` calls the function.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=steps.sh
source hack/steps.sh

release=45ee7d06
checks=(advisories macos arm libraries flags package tests kind kustomize-upgrade helm-upgrade helm-defaults cut-off move-range)

(($#)) || set -- "${checks[@]}"
for name; do
    if [[ " ${checks[*]} " != *" $name "* ]]; then
        echo "error: unknown check '$name'; expected one of: ${checks[*]}" >&2
        exit 2
    fi
done

# As in .ci/run, whose build the tests reuse.
export CARGO_INCREMENTAL=0
exports=$(hack/install-tools.sh linters)
eval "$exports"

# Reads docs/reference/cli.md, which a test keeps current, and prints each flag and each variable with its command.
list_flags() {
    awk -F '[`]' '
        /^## / { command = $2 }
        /^\| `-/ {
            count = split($2, words, /,? /)
            for (word = 1; word <= count; word++) if (words[word] ~ /^-/) print command, words[word]
            if (match($0, /\| `SCM_[A-Z0-9_]+` \|/)) print command, substr($0, RSTART + 3, RLENGTH - 6)
        }' | sort -u
}

keeps_released_flags() {
    local released steps entry lost=
    released=$(git show "$release:docs/cli.md" | list_flags)
    steps=$(awk '/^##/ { wanted = $0 == "### Before you upgrade" } wanted' CHANGELOG.md)
    while read -r entry; do
        [[ -z $entry || $steps == *"\`${entry##* }\`"* ]] || lost+=$'\n'$entry
    done < <(comm -23 <(echo "$released") <(list_flags <docs/reference/cli.md))
    echo "$(wc -l <<<"$released") released flags and variables; removed without an upgrade step: ${lost:-none}"
    [[ -n $released && -z $lost ]]
}

check() {
    case $1 in
    advisories) cargo-deny --locked check advisories ;;
    macos) hack/check-macos.sh ;;
    arm) hack/test-arm.sh ;;
    libraries) hack/check-libraries.sh ;;
    flags) keeps_released_flags ;;
    package) cargo package --workspace --exclude service-tests --locked ;;
    tests) env -u SCM_BINARY hack/test-real.sh extended ;;
    kind) env -u SCM_BINARY hack/test-kind.sh ;;
    kustomize-upgrade) hack/test-upgrade.sh "$release" ;;
    helm-upgrade) hack/test-upgrade.sh --helm "$release" ;;
    helm-defaults) hack/test-upgrade.sh --helm-defaults "$release" ;;
    cut-off) hack/test-cut-off.sh ;;
    move-range) hack/test-move-range.sh ;;
    esac
}

for name; do
    step check "$name"
done
finish
