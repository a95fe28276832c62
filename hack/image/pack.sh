#!/usr/bin/env bash
# Writes a directory to standard output as a reproducible single-layer image archive. The archive is an OCI image layout
# and also has the manifest.json that `docker load` reads.
#
#   hack/image/pack.sh ROOT NAME:TAG CONFIG_JSON
set -euo pipefail
[ $# = 3 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
root=$1 name=$2

# containerd stores fully qualified names.
[[ $name == */* ]] || name=library/$name
[[ ${name%%/*} =~ [.:]|^localhost$ ]] || name=docker.io/$name
architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')

layout=$(mktemp -d)
trap 'rm -rf "$layout"' EXIT
mkdir -p "$layout/blobs/sha256"

archive() { tar --create --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=a+rX --directory "$@"; }

# blob MEDIA_TYPE: stores standard input and prints its descriptor.
blob() {
    local digest
    digest=$(tee "$layout/blob" | sha256sum | cut -d' ' -f1)
    jq -n --arg type "application/vnd.oci.image.$1" --arg digest "sha256:$digest" --argjson size "$(stat -c %s "$layout/blob")" \
        '{mediaType: $type, $digest, $size}'
    mv "$layout/blob" "$layout/blobs/sha256/$digest"
}

layer=$(archive "$root" . | blob layer.v1.tar)
config=$(jq --argjson config "$3" --arg architecture "$architecture" \
    '{$architecture, os: "linux", $config, rootfs: {type: "layers", diff_ids: [.digest]}}' <<<"$layer" | blob config.v1+json)
manifest=$(jq --argjson config "$config" \
    '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", $config, layers: [.]}' <<<"$layer" | blob manifest.v1+json)
jq --arg name "$name" --arg tag "${name##*:}" \
    '{schemaVersion: 2, manifests: [.annotations = {"io.containerd.image.name": $name, "org.opencontainers.image.ref.name": $tag}]}' \
    <<<"$manifest" >"$layout/index.json"
jq --argjson config "$config" --arg name "$name" \
    'def file: "blobs/" + (.digest | sub(":"; "/")); [{Config: ($config | file), RepoTags: [$name], Layers: [file]}]' \
    <<<"$layer" >"$layout/manifest.json"
echo '{"imageLayoutVersion": "1.0.0"}' >"$layout/oci-layout"
archive "$layout" oci-layout index.json manifest.json blobs
