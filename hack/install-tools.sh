#!/usr/bin/env bash
# Installs the tools that the ignored tests and the linters need, and prints the variables that locate them:
#
#   exports=$(hack/install-tools.sh [GROUP...]) && eval "$exports"
#
# Groups (default: all but kind, guest, arm, coredns and keepalived):
#   kubernetes      Kubernetes and Helm from conda-forge, with etcd        KUBE_BIN, KUBEBUILDER_ASSETS, KUBE_PROXY_BINARY
#   old-kubernetes  Kubernetes 1.30, 1.32 and 1.33 from conda-forge        KUBE_BIN_1_30, KUBE_BIN_1_32, KUBE_BIN_1_33
#   runtime         containerd, runc, CNI plugins and BusyBox from Debian  CONTAINER_RUNTIME_ROOT
#   guest           QEMU, ipset, ipvsadm and a kernel from Debian          GUEST_TOOLS, GUEST_KERNEL
#                   (GUEST_KERNEL_PACKAGE, default linux-image-cloud-amd64)
#   arm             GCC, QEMU and a system for arm64 from Debian 12        ARM_TOOLS
#   firewalls       ufw, firewalld and D-Bus from Debian, only unpacked    FIREWALLS_ROOT
#   kind            kind and kubectl from conda-forge; Podman from Debian
#   network         ip, nft, conntrack, iptables, curl, jq, xxd from Debian
#   browser         Chromium and ChromeDriver from Debian
#   promtool        promtool and Prometheus from Debian
#   systemd         systemd-analyze from Debian
#   dhcpcd          dhcpcd from Debian, without its service
#   coredns         CoreDNS from conda-forge
#   keepalived      keepalived from Debian, for the benchmarks
#   linters         ShellCheck from Debian; ruff and mypy from PyPI; cargo-machete, cargo-deny and actionlint from conda-forge;
#                   Biome and TypeScript from npm
#
# etcd 3.5 comes from Debian 13. Kubernetes 1.30, and all versions on systems other than Debian, get etcd 3.4 from conda-forge.
#
# To use your own binaries, set the variable in the last column or, if there is none, put the program on PATH. To replace only etcd,
# set ETCD_BIN to a directory with etcd, etcdctl and, from etcd 3.6, etcdutl.
# Tools go into SCM_TOOLS_DIR (default: ~/.cache/service-controller-manager). The exceptions are network, browser, systemd,
# keepalived, GCC, Podman and ShellCheck, which apt-get installs system-wide if they are missing. conda-forge needs micromamba, mamba or conda.
set -euo pipefail

kubernetes=1.34.3
kubernetes_1_30=1.30.3
kubernetes_1_32=1.32.3
kubernetes_1_33=1.33.4
etcd_suite=trixie
old_etcd=3.4.16
helm=4.2.0
kind=0.31.0
coredns=1.8.4
ruff=0.17.9
mypy=2.5.0
machete=0.9.1
deny=0.19.0
actionlint=1.7.12
biome=2.6.13
typescript=7.1.2

cache=$(realpath -m "${SCM_TOOLS_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/service-controller-manager}")
path_prefix=
apt_updated=

# Standard output is for `eval`, so installers write to standard error.
exec 3>&1 >&2

die() { echo "error: $*"; exit 1; }
print_export() { printf 'export %s=%q\n' "$1" "$2" >&3; }

# once DIRECTORY COMMAND...: runs COMMAND to fill DIRECTORY, unless an earlier run completed.
once() {
    local directory=$1
    shift
    [ ! -e "$directory/.complete" ] || return 0
    echo "Installing ${directory##*/}"
    rm -rf "$directory"
    "$@"
    touch "$directory/.complete"
}

conda_create() {
    local conda
    conda=$(command -v micromamba || command -v mamba || command -v conda) ||
        die "micromamba, mamba or conda is required; install one, or name your own binaries (see $0 --help)"
    "$conda" create --yes --quiet --override-channels --channel conda-forge --prefix "$@"
}

os_release() {
    sed -n "s/^$1=//p" /etc/os-release 2>/dev/null | tr -d '"'
}

# unpack_etcd DIRECTORY: apt gets its own sources, lists and cache, so the machine does not learn of the other suite.
unpack_etcd() {
    local apt=$1/apt uri package
    mkdir -p "$apt"/{lists/partial,sources.list.d}
    cat >"$apt/apt.conf" <<END
Dir::Etc::sourcelist "$apt/sources.list";
Dir::Etc::sourceparts "$apt/sources.list.d";
Dir::State::lists "$apt/lists";
Dir::Cache "$apt";
APT::Sandbox::User "$(id -un)";
#clear APT::Update;
END
    # Other publishers may use the same suite name, but only Debian's mirror passes the check of the signature.
    # shellcheck disable=SC2016 # apt expands the format.
    for uri in $(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Component: main' | awk '!seen[$0]++'); do
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $etcd_suite main" >"$apt/sources.list"
        (cd "$apt" && apt-get -qq -c apt.conf update && apt-get -qq -c apt.conf download etcd-server etcd-client) || continue
        for package in "$apt"/*.deb; do dpkg-deb -x "$package" "$1"; done
        rm -r "$apt"
        "$1/usr/bin/etcd" --version >/dev/null && return
        break
    done
    die "cannot download or run etcd from Debian $etcd_suite; set ETCD_BIN to a directory with etcd 3.5 or later and its tools"
}

# Sets etcd_directory to the etcd for the oldest Kubernetes, which is of the same age.
choose_old_etcd() {
    once "$cache/etcd-$old_etcd" conda_create "$cache/etcd-$old_etcd" "etcd=$old_etcd"
    etcd_directory=$cache/etcd-$old_etcd/bin
}

# Sets etcd_directory to the newest etcd that this system can get.
choose_etcd() {
    if [ -n "${ETCD_BIN:-}" ]; then
        etcd_directory=$ETCD_BIN
    elif [ "$(os_release ID)" = debian ]; then
        once "$cache/etcd-$etcd_suite" unpack_etcd "$cache/etcd-$etcd_suite"
        etcd_directory=$cache/etcd-$etcd_suite/usr/bin
    else
        choose_old_etcd
    fi
}

# copy_etcd FROM TO: etcd 3.4 has no etcdutl.
copy_etcd() {
    local program
    { "$1/etcd" --version && "$1/etcdctl" version; } >/dev/null || die "cannot run etcd and etcdctl in $1; check ETCD_BIN"
    for program in etcd etcdctl etcdutl; do
        if [ ! -e "$1/$program" ]; then
            rm -f "$2/$program"
        elif ! cmp -s "$1/$program" "$2/$program"; then
            install "$1/$program" "$2"
        fi
    done
}

# check_etcd VARIABLE: the variable may still be exported from an earlier run with another etcd.
check_etcd() {
    local etcd=${!1}/etcd
    [ -z "${ETCD_BIN:-}" ] || cmp -s "$ETCD_BIN/etcd" "$etcd" || die "$1 has another etcd than ETCD_BIN; unset one of them"
    if [[ $("$etcd" --version) =~ ^etcd\ Version:\ (3\.[0-4])\. ]]; then
        echo "warning: $1 has etcd ${BASH_REMATCH[1]}, with which kube-apiserver serves lists differently than on a current cluster;" \
            "unset $1 and, except on Debian, set ETCD_BIN to a directory with etcd 3.5 or later and its tools"
    fi
}

# kubernetes_directory VARIABLE CHOOSE_ETCD PACKAGE...: installs the packages and etcd, and points VARIABLE at them, unless it is set.
kubernetes_directory() {
    local variable=$1 choose=$2 prefix program etcd_directory
    shift 2
    if [ -z "${!variable:-}" ]; then
        "$choose"
        prefix=$cache/$(tr '= ' '-_' <<<"$*")
        once "$prefix" conda_create "$prefix" "$@"
        copy_etcd "$etcd_directory" "$prefix/bin"
        printf -v "$variable" %s "$prefix/bin"
    fi
    for program in kube-apiserver etcd; do
        [ -x "${!variable}/$program" ] || die "$variable=${!variable} does not contain $program"
    done
    [ "$choose" = choose_old_etcd ] || check_etcd "$variable"
    printf -v "$variable" %s "$(realpath "${!variable}")"
    print_export "$variable" "${!variable}"
}

apt_update() {
    [ -n "$apt_updated" ] || [ "$(id -u)" != 0 ] || apt-get -qq update
    apt_updated=yes
}

# apt_install PROGRAM:PACKAGE...: installs the package of each program that is not on PATH.
apt_install() {
    local pair missing=()
    for pair in "$@"; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        die "install these packages, or run this script as root on Debian: ${missing[*]}"
    fi
    echo "Installing ${missing[*]}"
    apt_update
    DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends "${missing[@]}" >/dev/null
}

# unpack DIRECTORY PACKAGE...: unpacks rather than installs, so that no service starts on the host.
unpack() {
    local directory=$1 package
    shift
    command -v apt-get >/dev/null || die "apt-get is required for $*; or name your own binaries (see $0 --help)"
    apt_update
    mkdir -p "$directory"
    (cd "$directory" && apt-get -qq download "$@")
    for package in "$directory"/*.deb; do
        dpkg -x "$package" "$directory"
        rm "$package"
    done
    [ -e "$directory/bin" ] || ln -s usr/bin "$directory/bin"
}

# Up to Debian 12, promtool is part of the package prometheus.
unpack_promtool() {
    unpack "$1" prometheus
    [ -x "$1/bin/promtool" ] || unpack "$1" promtool
}

# unpack_with_dependencies DIRECTORY PACKAGE...: also unpacks the dependencies that the host lacks.
unpack_with_dependencies() {
    local directory=$1 packages
    shift
    apt_update
    mapfile -t packages < <(apt-get --simulate install --reinstall --no-install-recommends "$@" | awk '$1 == "Inst" { print $2 }')
    unpack "$directory" "${packages[@]}"
}

# Installing QEMU could replace the host's own.
unpack_guest_tools() {
    unpack_with_dependencies "$1" qemu-system-x86 qemu-system-common qemu-system-data seabios busybox-static kmod ipset ipvsadm
}

# The tests mount DIRECTORY/usr over /usr in their own namespace. Up to Debian 12, packages also have files in /lib.
unpack_firewalls() {
    unpack_with_dependencies "$1" ufw firewalld dbus-daemon
    [ ! -d "$1/lib" ] || cp -a "$1/lib" "$1/usr"
}

# unpack_kernel DIRECTORY METAPACKAGE
unpack_kernel() {
    local image
    apt_update
    image=$(apt-cache depends "$2" | awk '$1 == "Depends:" && $2 ~ /^linux-image-/ { print $2 }') || true
    [ -n "$image" ] || die "$2 is not a kernel metapackage of this distribution; set GUEST_KERNEL_PACKAGE or GUEST_KERNEL"
    unpack "$1" "$image"
}

# unpack_arm DIRECTORY: unpacks rustc and QEMU, an arm64 system in DIRECTORY/root, and its kernel in DIRECTORY/kernel.
unpack_arm() {
    local apt=$1/apt
    unpack_with_dependencies "$1" qemu-user qemu-system-arm qemu-system-common busybox-static kmod
    # apt gets its own lists and sees no installed package, so the machine does not learn of the other architecture.
    mkdir -p "$apt/lists/partial"
    cat >"$apt/apt.conf" <<END
APT::Architecture "arm64";
APT::Architectures { "arm64"; };
Dir::State::status "/dev/null";
Dir::State::lists "$apt/lists";
Dir::Cache "$apt";
APT::Sandbox::User "$(id -un)";
END
    (
        export APT_CONFIG=$apt/apt.conf
        apt-get -qq update
        unpack_with_dependencies "$1/root" busybox-static dash kmod socat kubernetes-client libgcc-s1
        unpack_kernel "$1/kernel" linux-image-6.12-arm64-16k
    )
    rm -r "$apt"
}

# pip_create DIRECTORY PROGRAM VERSION: only the program goes into DIRECTORY/path, so the user's python3 stays first on PATH.
pip_create() {
    python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check "$2==$3"
    mkdir "$1/path"
    ln -s "../bin/$2" "$1/path/$2"
}

pip_install() {
    ! command -v "$1" >/dev/null || return 0
    once "$cache/$1-$2" pip_create "$cache/$1-$2" "$1" "$2"
    path_prefix+=$cache/$1-$2/path:
}

conda_install() {
    ! command -v "$1" >/dev/null || return 0
    once "$cache/$1-$2" conda_create "$cache/$1-$2" "$1=$2"
    path_prefix+=$cache/$1-$2/bin:
}

# npm_install PROGRAM PACKAGE VERSION: no package's install script is run.
npm_install() {
    ! command -v "$1" >/dev/null || return 0
    command -v npm >/dev/null || die "Node.js and npm are required to install $2"
    once "$cache/$1-$3" npm install --prefix "$cache/$1-$3" --ignore-scripts --no-audit --no-fund --loglevel error "$2@$3"
    path_prefix+=$cache/$1-$3/node_modules/.bin:
}

install_group() {
    case $1 in
        kubernetes)
            kubernetes_directory KUBE_BIN choose_etcd "kubernetes-server=$kubernetes" "kubernetes-helm=$helm"
            print_export KUBEBUILDER_ASSETS "${KUBEBUILDER_ASSETS:-$KUBE_BIN}"
            print_export KUBE_PROXY_BINARY "${KUBE_PROXY_BINARY:-$KUBE_BIN/kube-proxy}"
            path_prefix=$KUBE_BIN:$path_prefix
            ;;
        old-kubernetes)
            kubernetes_directory KUBE_BIN_1_30 choose_old_etcd "kubernetes-server=$kubernetes_1_30"
            kubernetes_directory KUBE_BIN_1_32 choose_etcd "kubernetes-server=$kubernetes_1_32"
            kubernetes_directory KUBE_BIN_1_33 choose_etcd "kubernetes-server=$kubernetes_1_33"
            ;;
        runtime)
            [ -n "${CONTAINER_RUNTIME_ROOT:-}" ] ||
                once "$cache/runtime" unpack "$cache/runtime" containerd runc containernetworking-plugins busybox-static
            print_export CONTAINER_RUNTIME_ROOT "${CONTAINER_RUNTIME_ROOT:-$cache/runtime}"
            ;;
        network) apt_install ip:iproute2 nft:nftables conntrack:conntrack iptables-restore:iptables curl:curl jq:jq openssl:openssl xxd:xxd ;;
        firewalls)
            [ -n "${FIREWALLS_ROOT:-}" ] || once "$cache/firewalls" unpack_firewalls "$cache/firewalls"
            print_export FIREWALLS_ROOT "${FIREWALLS_ROOT:-$cache/firewalls}"
            ;;
        kind)
            apt_install podman:podman /usr/lib/podman/netavark:netavark /usr/lib/podman/aardvark-dns:aardvark-dns
            local prefix=$cache/kind-$kind-$kubernetes
            once "$prefix" conda_create "$prefix" "kubernetes-kind=$kind" "kubernetes-client=$kubernetes"
            path_prefix+=$prefix/bin:
            ;;
        guest)
            local kernel=${GUEST_KERNEL_PACKAGE:-linux-image-cloud-amd64}
            [ -n "${GUEST_TOOLS:-}" ] || once "$cache/guest" unpack_guest_tools "$cache/guest"
            [ -n "${GUEST_KERNEL:-}" ] || once "$cache/$kernel" unpack_kernel "$cache/$kernel" "$kernel"
            print_export GUEST_TOOLS "${GUEST_TOOLS:-$cache/guest}"
            print_export GUEST_KERNEL "${GUEST_KERNEL:-$cache/$kernel}"
            ;;
        arm)
            apt_install aarch64-linux-gnu-gcc:{gcc-aarch64-linux-gnu,libc6-dev-arm64-cross}
            [ -n "${ARM_TOOLS:-}" ] || once "$cache/arm" unpack_arm "$cache/arm"
            print_export ARM_TOOLS "${ARM_TOOLS:-$cache/arm}"
            ;;
        browser) apt_install chromium:chromium chromedriver:chromium-driver ;;
        systemd) apt_install systemd-analyze:systemd ;;
        coredns) conda_install coredns "$coredns" ;;
        keepalived) apt_install keepalived:keepalived ;;
        promtool)
            if ! command -v promtool >/dev/null || ! command -v prometheus >/dev/null; then
                once "$cache/promtool" unpack_promtool "$cache/promtool"
                path_prefix+=$cache/promtool/bin:
            fi
            ;;
        dhcpcd)
            once "$cache/dhcpcd" unpack "$cache/dhcpcd" dhcpcd-base
            path_prefix+=$cache/dhcpcd/usr/sbin:
            ;;
        linters)
            apt_install shellcheck:shellcheck
            pip_install ruff "$ruff"
            pip_install mypy "$mypy"
            conda_install cargo-machete "$machete"
            conda_install cargo-deny "$deny"
            conda_install actionlint "$actionlint"
            npm_install biome @biomejs/biome "$biome"
            npm_install tsc typescript "$typescript"
            ;;
        -h | --help) sed -n '2,/^set /s/^# \?//p' "$0"; exit ;;
        *) die "unknown group '$1'; see $0 --help" ;;
    esac
}

[ $# -gt 0 ] || set -- kubernetes old-kubernetes runtime network firewalls browser dhcpcd systemd promtool linters
mkdir -p "$cache"
exec 4>"$cache/.lock"
flock 4
for group in "$@"; do install_group "$group"; done
print_export PATH "$path_prefix$PATH"
