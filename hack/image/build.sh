#!/usr/bin/env bash
# Builds the same image as the Dockerfile without a container engine. Needs Linux, jq, and iptables in the variants nft and legacy.
#
#   hack/image/build.sh OUTPUT.tar [NAME:TAG]    (default: service-controller-manager:VERSION)
#
# Set SCM_BINARY to package a prebuilt binary. Use the archive with `ctr -n k8s.io images import`, `docker load`,
# `kind load image-archive` or `skopeo copy oci-archive:OUTPUT.tar docker://...`.
set -euo pipefail
[[ $# =~ ^[12]$ && $1 != -* ]] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
program=service-controller-manager
name=${2:-$program:$(sed -n 's/^ *newTag: //p' "$here/../../manifests/kustomization.yaml")}

die() { echo "error: $*" >&2; exit 1; }
[[ $name =~ ^[a-z0-9][a-z0-9._:/-]*:[A-Za-z0-9_][A-Za-z0-9._-]*$ ]] || die "invalid image name '$name': expected NAME:TAG"
command -v jq >/dev/null || die "jq is required"

if [ -z "${SCM_BINARY:-}" ]; then
    SCM_BINARY=$(cd "$here" && cargo build --profile dist --locked -p $program --bin $program --message-format json-render-diagnostics |
        jq -r '.executable // empty')
fi
[[ -f $SCM_BINARY && -x $SCM_BINARY ]] || die "SCM_BINARY=$SCM_BINARY is not an executable file"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$here/assemble.sh" "$work/root" "$SCM_BINARY"
if command -v strip >/dev/null; then strip "$work/root/$program"; fi
"$here/pack.sh" "$work/root" "$name" "$(<"$here/config.json")" >"$work/image.tar"
mv -T "$work/image.tar" "$1"
echo "Wrote $name to $1" >&2
