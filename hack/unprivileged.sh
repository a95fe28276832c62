#!/usr/bin/env bash
# Runs a command as an ordinary user. CI makes it cargo's runner, so that the tests need no second build.
#
# Usage: hack/unprivileged.sh COMMAND...
set -euo pipefail

# The tests must pass with the usual limit on open files, and without the system's CA certificates.
ulimit -Sn 1024
export SSL_CERT_FILE=/dev/null SSL_CERT_DIR=/nonexistent

if ((EUID != 0)); then exec "$@"; fi
if ((${SUDO_UID:-0} != 0)); then exec setpriv --reuid "$SUDO_UID" --regid "$SUDO_GID" --clear-groups "$@"; fi

# Another account might be unable to reach the checkout and the toolchain. In a user namespace, the command has an ordinary ID and
# no capabilities, but owns root's files. The system's directories are therefore read-only for it. This is not a sandbox.
# shellcheck disable=SC2016 # The inner shell expands these.
TMPDIR=/tmp exec unshare --mount sh -euc '
    for directory in /etc /proc/sys /run /usr /var; do
        mount --no-mtab --rbind -o ro "$directory" "$directory"
    done
    exec unshare --map-user=65534 --map-group=65534 "$@"' sh "$@"
