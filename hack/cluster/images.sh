# shellcheck shell=bash disable=SC2154 # The variables come from common.sh.
# Builds the cluster's system images from local binaries, so that no registry is needed.

# add_programs ROOT PROGRAM...: adds programs, by name or path, with their libraries.
add_programs() {
    local program
    for program in "${@:2}"; do
        "$here/../image/rootfs.sh" "$1" "$(command -v "$program")" "/usr/local/bin/${program##*/}"
    done
}

# add_busybox ROOT
add_busybox() {
    local name
    "$here/../image/rootfs.sh" "$1" "$tools/bin/busybox" /bin/busybox
    for name in $("$tools/bin/busybox" --list | grep -vx busybox); do ln -s busybox "$1/bin/$name"; done
    install -d -m 1777 "$1/tmp"
}

# add_firewall ROOT: adds nft and iptables, as far as this machine has them.
add_firewall() {
    local name
    for name in nft ip{,6}tables{,-save,-restore}; do
        if command -v "$name" >/dev/null; then add_programs "$1" "$name"; fi
    done
    # ldd does not list what iptables loads at run time.
    cp -rL --parents /etc/protocols /usr/lib/*/xtables /lib/*/libm.so.6 "$1" 2>/dev/null || true
}

# pack_image NAME: writes the archive of pause, busybox or a Kubernetes component to standard output.
pack_image() {
    local root=$state/image name config='{}'
    case $1 in
        pause)
            name=$pause config='{"Entrypoint": ["/sleep", "2147483647"], "User": "65535:65535"}'
            "$here/../image/rootfs.sh" "$root" "$tools/bin/busybox" /sleep
            ;;
        busybox)
            name=busybox:local config='{"Cmd": ["sh"]}'
            add_busybox "$root"
            ;;
        kube-*)
            name=registry.invalid/$1:$(kubernetes_version)
            add_programs "$root" "$KUBE_BIN/$1"
            if [ "$1" = kube-proxy ]; then add_firewall "$root"; fi
            ;;
    esac
    "$here/../image/pack.sh" "$root" "$name" "$(jq '.Env = ["PATH=/usr/local/bin:/bin"]' <<<"$config")"
    rm -rf "$root"
}
