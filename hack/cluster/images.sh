# shellcheck shell=bash disable=SC2154 # The variables come from common.sh.
# Builds the cluster's system images from local binaries, so that no registry is needed.

image_env='"Env": ["PATH=/usr/local/bin:/bin"]'

# add_program FILE PATH: adds a program to the next image.
add_program() { "$here/../image/rootfs.sh" "$state/image" "$@"; }

# load_archive FILE [NODE]: imports an image archive on NODE, or on all nodes.
load_archive() {
    local node pid imports=()
    for node in ${2:-$(nodes)}; do
        on "$node" ctr images import - <"$1" >/dev/null &
        imports+=($!)
    done
    for pid in "${imports[@]}"; do wait "$pid"; done
}

# import_image NAME CONFIG [NODE]: packs and imports the programs added so far.
import_image() {
    "$here/../image/pack.sh" "$state/image" "$1" "$2" >"$state/image.tar"
    load_archive "$state/image.tar" "${3:-}"
    rm -rf "$state/image" "$state/image.tar"
}

import_system_images() {
    local version=$1 name
    add_program "$tools/bin/busybox" /sleep
    import_image "$pause" '{"Entrypoint": ["/sleep", "2147483647"], "User": "65535:65535"}'

    add_program "$tools/bin/busybox" /bin/busybox
    for name in $("$tools/bin/busybox" --list | grep -vx busybox); do ln -s busybox "$state/image/bin/$name"; done
    install -d -m 1777 "$state/image/tmp"
    import_image busybox:local "{$image_env, \"Cmd\": [\"sh\"]}"

    for name in kube-apiserver kube-controller-manager kube-scheduler; do
        add_program "$KUBE_BIN/$name" "/usr/local/bin/$name"
        import_image "registry.invalid/$name:$version" "{$image_env}" n1
    done
}

import_kube_proxy_image() {
    local version=$1 name file
    add_program "$KUBE_BIN/kube-proxy" /usr/local/bin/kube-proxy
    for name in nft ip{,6}tables{,-save,-restore}; do
        if file=$(command -v "$name"); then add_program "$file" "/bin/$name"; fi
    done
    cp -a --parents /etc/protocols /usr/lib/*/xtables /lib/*/libm.so.6 "$state/image" 2>/dev/null || true
    import_image "registry.invalid/kube-proxy:$version" "{$image_env}"
}
