#!/usr/bin/env bash
# Copies a program and the shared libraries it needs into the root directory of an image. The Dockerfile uses this too.
#
#   hack/image/rootfs.sh ROOT PROGRAM PATH_IN_IMAGE
set -euo pipefail
[ $# = 3 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
root=$1 program=$2

install -D "$program" "$root$3"
libraries=$(ldd "$program" 2>/dev/null || true)
if grep 'not found' <<<"$libraries" >&2; then
    echo "error: $program needs libraries that this machine does not have" >&2
    exit 1
fi
{
    grep -o '/[^ ]*' <<<"$libraries" || true
    # ldd reports a Go program that needs only the loader as statically linked.
    head -c 4096 "$program" | grep -ao '/lib[0-9]*/ld-[[:alnum:]._-]*' || true
} | sort -u | while read -r library; do
    install -D "$library" "$root$library"
done
