#!/usr/bin/env bash
# The checks that need no build: rustfmt, unused dependencies, shared features, deny.toml, actionlint, shellcheck, ruff, mypy, Biome and tsc.
set -euo pipefail
cd "$(dirname "$0")/.."

exports=$(hack/install-tools.sh linters)
eval "$exports"

# Scripts by extension, or by the interpreter in their first line.
scripts() {
    git ls-files "*.$1"
    git grep -nIE "^#!.*$2" | awk -F: '$2 == 1 { print $1 }'
}
mapfile -t shell < <(scripts sh 'sh$' | sort -u)
# These have no type annotations yet.
untyped='^(hack/(protobuf-messages|bench/bounded\.py)|tests/tests/lab/clients/.*)$'
mapfile -t python < <(scripts py python | sort -u | grep -vE "$untyped")
# These predate the JavaScript linters.
unchecked='/(app|cells|dom|endpoints|explain|explained|list|map|model|ranges|reconciles|services|store)\.js$'
mapfile -t javascript < <(git ls-files '*.js' | grep -vE "$unchecked")

status=0
cargo fmt --all --check || status=1
cargo-machete || status=1
hack/check-shared-build.sh || status=1
cargo-deny --locked --log-level error check licenses bans sources || status=1
actionlint .github/workflows/*.yaml || status=1
shellcheck --external-sources --source-path=SCRIPTDIR "${shell[@]}" || status=1
for script in "${python[@]}"; do
    ruff check --quiet --no-cache --select E4,E7,E9,F "$script" || status=1
    mypy --strict --no-error-summary --cache-dir target/mypy "$script" || status=1
done
biome ci --error-on-warnings --indent-style=space --line-width=120 "${javascript[@]}" || status=1
# tsc checks only the files that opt in, so that it can import the older ones.
for script in "${javascript[@]}"; do
    grep -qx '// @ts-check' "$script" || { echo "$script: start the file with // @ts-check"; status=1; }
done
tsc --noEmit --allowJs --strict --skipLibCheck --target es2023 --module es2022 --moduleResolution bundler "${javascript[@]}" || status=1
exit "$status"
