#!/usr/bin/env bash
# Builds a release archive for this system and its checksum, and prints the archive's path.
#
# Usage: hack/release.sh [OUTPUT_DIRECTORY]    (default: target/archive)
# SCM_BINARY names a prebuilt binary; otherwise the dist profile is built.
# SCM_IMAGE names the published image, without a tag. The archive's chart and kustomizations then install it.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
program=service-controller-manager
target=${CARGO_TARGET_DIR:-$root/target}
output=${1:-$target/archive}
binary=${SCM_BINARY:-$target/dist/$program}
[ -n "${SCM_BINARY:-}" ] || cargo build --manifest-path "$root/Cargo.toml" --locked --profile dist

sha256=(sha256sum)
command -v sha256sum >/dev/null || sha256=(shasum -a 256)
version=$("$binary" --version)
name=$program-${version##* }-$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m)
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
tree=$staging/$name

mkdir -p "$output" "$tree"/{bin,share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}}
install -m 755 "$binary" "$tree/bin/$program"
ln -s "$program" "$tree/bin/kubectl-svcplane"
ln -s "$program" "$tree/bin/kubectl_complete-svcplane"
"$binary" completion bash >"$tree/share/bash-completion/completions/$program"
"$binary" completion zsh >"$tree/share/zsh/site-functions/_$program"
"$binary" completion fish >"$tree/share/fish/vendor_completions.d/$program.fish"
"$binary" man --dir "$tree/share/man/man1" >/dev/null
cp -RL "$root"/{manifests,charts,docs,README.md,CHANGELOG.md,CONTRIBUTING.md,SECURITY.md,LICENSE} "$tree"
# The manual runs this script, and links to these pages.
mkdir "$tree"/{hack,tests}
cp "$root"/hack/{move-service.py,README.md} "$tree/hack"
cp "$root/tests/README.md" "$tree/tests"
if [ -n "${SCM_IMAGE:-}" ]; then
    find "$tree"/{manifests,charts} \( -name kustomization.yaml -o -name values.yaml \) -type f \
        -exec sed -i.original -E "s#^( *(newName|repository): )$program\$#\\1$SCM_IMAGE#" {} +
    sed -i.original "s#image: $program:#image: $SCM_IMAGE:#" "$tree"/manifests/control-plane/static-pod*.yaml
    find "$tree" -name '*.original' -delete
fi
(cd "$tree" && find . -type f -exec "${sha256[@]}" {} + | sort -k 2) >"$staging/SHA256SUMS"
mv "$staging/SHA256SUMS" "$tree"

# When root unpacks an archive, the files get its owners and modes, so those must not be the builder's.
chmod -R u=rwX,go=rX "$tree"
owner=(--owner=0 --group=0)
[[ $(tar --version) == *GNU* ]] || owner=(--uid 0 --gid 0)
tar -C "$staging" "${owner[@]}" --numeric-owner -czf "$output/$name.tar.gz" "$name"
(cd "$output" && "${sha256[@]}" "$name.tar.gz" >"$name.tar.gz.sha256")
echo "$output/$name.tar.gz"
