#!/usr/bin/env bash
# Copies a program and the shared libraries it needs into the root directory of an image.
#
#   hack/image/rootfs.sh ROOT PROGRAM PATH_IN_IMAGE [PLUGIN...]
#
# A plugin is a library that the program loads at run time. It keeps its path.
set -euo pipefail
[ $# -ge 3 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
root=$1 program=$2

install -D "$program" "$root$3"
libraries=$(ldd "$program" "${@:4}" 2>/dev/null || true)
if grep 'not found' <<<"$libraries" >&2; then
    echo "error: $program needs libraries that this machine does not have" >&2
    exit 1
fi
{
    # For several files, ldd prints the name of each with a colon.
    grep -o '/[^ :]*' <<<"$libraries" | grep -vxF "$program" || true
    # ldd reports a Go program that needs only the loader as statically linked.
    head -c 4096 "$program" | grep -ao '/lib[0-9]*/ld-[[:alnum:]._-]*' || true
} | sort -u | while read -r library; do
    install -D "$library" "$root$library"
done
