#!/usr/bin/env bash
# Cross-builds the program for Linux on arm64, and tests it in QEMU. It runs the demo and `verify` under qemu-user, which has no netfilter.
# It then runs the proxy in a guest with 16 KiB pages; see arm-traffic.sh.
#
# Needs rustup and Debian 12 on x86-64, and root to install the cross-compiler.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { echo "error: $*" >&2; exit 1; }

exports=$(hack/install-tools.sh arm)
eval "$exports"
for tool in rustup "$ARM_TOOLS"/usr/bin/{qemu-aarch64,qemu-system-aarch64} "$ARM_TOOLS"/root/usr/bin/{kubectl,socat}; do
    command -v "$tool" >/dev/null || die "$tool is required but is missing"
done
export LD_LIBRARY_PATH=$ARM_TOOLS/usr/lib/x86_64-linux-gnu

target=aarch64-unknown-linux-gnu
rustup target add "$target"
directory=$(realpath -m "${CARGO_TARGET_DIR:-target}/arm")
binary=$directory/$target/quick/service-controller-manager
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
    cargo build --locked --profile quick --target "$target" --target-dir "$directory"

work=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; rm -rf "$work"' EXIT
emulated=("$ARM_TOOLS/usr/bin/qemu-aarch64" -L "$ARM_TOOLS/root" "$binary")
timeout 20m "${emulated[@]}" lab --demo --secure-port 0 --kubeconfig-out "$work/kubeconfig" > >(tee "$work/demo") &
lab=$!
until grep -qs 'things to try' "$work/demo"; do
    kill -0 "$lab" 2>/dev/null || die "the lab stopped before the demo was complete"
    sleep 1
done
"${emulated[@]}" verify --kubeconfig "$work/kubeconfig" --pools --service-cidrs --timeout 2m
kill "$lab"
wait "$lab"

GUEST_TOOLS=$ARM_TOOLS GUEST_KERNEL=$ARM_TOOLS/kernel GUEST_ARM_ROOT=$ARM_TOOLS/root GUEST_BINARY=$binary \
    hack/guest.sh hack/arm-traffic.sh "$binary"
