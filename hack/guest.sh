#!/usr/bin/env bash
# Runs a program as root on a distribution's kernel, in an emulated machine without a network device or a disk.
#
# Usage: hack/guest.sh PROGRAM [ARGUMENT...]
#
# It serves as Cargo's runner for the network tests, and needs the variables of `hack/install-tools.sh kubernetes network guest`.
# GUEST_BINARY locates control-plane-under-test if Cargo's build directory is not its target directory.
# The guest is an x86-64 machine with the host's tools, unless GUEST_ARM_ROOT names the files of an arm64 system; see test-arm.sh.
# The guest's clock counts instructions and skips idle time, so a busy host causes no timeouts in it.
set -euo pipefail

program=$(realpath "${1:?usage: $0 PROGRAM [ARGUMENT...]}")
shift
: "${GUEST_TOOLS:?see hack/install-tools.sh}" "${GUEST_KERNEL:?see hack/install-tools.sh}"
libraries=/usr/lib/x86_64-linux-gnu
export LD_LIBRARY_PATH=$GUEST_TOOLS$libraries:$GUEST_TOOLS${libraries#/usr}
PATH=$GUEST_TOOLS/usr/bin:$GUEST_TOOLS/usr/sbin:$GUEST_TOOLS/bin:$GUEST_TOOLS/sbin:$PATH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir -p "$root"/{bin,sbin,lib64,dev,proc,sys,run,tmp,etc/modprobe.d} "$root$libraries"

# add FILE DESTINATION: copies a program and the libraries that it loads.
add() {
    install -D "$1" "$root$2"
    { ldd "$1" 2>/dev/null || true; } | awk '$2 == "=>" { print $3 }' | xargs -r cp -u -t "$root$libraries"
}

add_programs() {
    local name
    cp /lib64/ld-linux-x86-64.so.2 "$root/lib64"
    cp -a "$libraries/xtables" "$libraries/libm.so.6" "$root$libraries"
    printf 'tcp 6 TCP\nudp 17 UDP\nsctp 132 SCTP\n' >"$root/etc/protocols"
    # BusyBox's shell would prefer its own `ip` and `modprobe`.
    add "$(command -v dash)" /bin/sh
    for name in busybox kmod ip nft conntrack ipset ipvsadm xtables-{nft,legacy}-multi kubectl; do
        add "$(command -v "$name")" "/sbin/$name"
    done
    ln -s kmod "$root/sbin/modprobe"
    for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$root/sbin/$name"; done
    add "${KUBE_PROXY_BINARY:?see hack/install-tools.sh}" /sbin/kube-proxy
}

# The kernel loads these on demand, as on a node.
add_modules() {
    local source release
    source=$(find "$GUEST_KERNEL" -type d -path '*/lib/modules/*' -prune)
    release=${source##*/}
    mkdir -p "$root/lib/modules/$release"
    (
        cd "$source"
        find . -type f | grep -E '/netfilter/|/modules\.|crc32c|/(veth|dummy|bridge|br_netfilter|stp|llc|(inet|tcp|udp)_diag)\.ko' |
            xargs cp --parents -t "$root/lib/modules/$release"
    )
    (exec -a depmod kmod --basedir "$root" "$release")
}

if [[ -n ${GUEST_ARM_ROOT:-} ]]; then
    cp -a "$GUEST_ARM_ROOT/." "$root"
    # This board has only one serial port, so a PCI card provides the second.
    emulator=(qemu-system-aarch64 -machine virt -cpu 'max,pauth-impdef=on' -device 'pci-serial,chardev=serial1')
    console=ttyAMA0 status_port=ttyS0
else
    add_programs
    emulator=(qemu-system-x86_64)
    console=ttyS0 status_port=ttyS1
fi
add "$program" /program
# The tests know the absolute path of the program under test.
under_test=$(realpath -m "${GUEST_BINARY:-${program%/build/*}/control-plane-under-test}")
if [[ -e $under_test ]]; then add "$under_test" "$under_test"; fi
add_modules
cat >"$root/init" <<INIT
#!/bin/sh
export PATH=/sbin:/bin:/usr/bin KUBE_PROXY_BINARY=/sbin/kube-proxy DISPOSABLE_KERNEL=yes
busybox mount -t proc proc /proc
busybox --install -s /bin
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
ln -s /proc/self/fd/0 /dev/stdin
uname -sr
/program ${@@Q}
echo \$? >/dev/$status_port
reboot -f
INIT
chmod +x "$root/init"
(cd "$root" && find . | busybox cpio -o -H newc) >"$work/initrd"

QEMU_MODULE_DIR=$GUEST_TOOLS$libraries/qemu timeout --foreground 30m "${emulator[@]}" \
    -L "$GUEST_TOOLS/usr/share/qemu" -L "$GUEST_TOOLS/usr/share/seabios" \
    -nodefaults -nic none -display none -no-reboot -accel tcg -icount shift=0,sleep=off -smp 1 -m 2048 \
    -serial stdio -serial "file:$work/status" -kernel "$GUEST_KERNEL"/boot/vmlinuz-* -initrd "$work/initrd" \
    -append "console=$console quiet panic=-1 mitigations=off norandmaps cryptomgr.notests init_on_alloc=0" </dev/null

status=$(tr -dc 0-9 <"$work/status")
exit "${status:?the guest stopped before the program exited}"
