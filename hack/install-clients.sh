#!/usr/bin/env bash
# Installs the pinned Python and JavaScript Kubernetes clients that tests/tests/lab/clients.rs runs, and prints the directory.
# No package's install script is run.
set -euo pipefail
cd "$(dirname "$0")/.."
pins=tests/tests/lab/clients
dir=${CLIENTS_DIR:-$PWD/target/clients}
wanted=$(cat "$pins"/{requirements.txt,package-lock.json} | cksum)

if [[ ! -f $dir/installed || $(<"$dir/installed") != "$wanted" ]]; then
    python3 -m venv "$dir/venv"
    "$dir/venv/bin/pip" install --quiet --no-compile --no-deps --only-binary :all: -r "$pins/requirements.txt"
    cp "$pins"/package{,-lock}.json "$dir"
    (cd "$dir" && npm ci --ignore-scripts --no-audit --no-fund --loglevel error)
    echo "$wanted" >"$dir/installed"
fi >&2
echo "$dir"
