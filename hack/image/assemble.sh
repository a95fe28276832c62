#!/usr/bin/env bash
# Fills the root directory of the image, for both the Dockerfile and build.sh: the binary, and this machine's iptables in both variants.
#
#   hack/image/assemble.sh ROOT BINARY
set -euo pipefail
shopt -s nullglob
[ $# = 2 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
root=$1 here=$(dirname "$0")
PATH=$PATH:/usr/sbin:/sbin

lacks() {
    echo "error: this machine lacks $1; install iptables with its variants nft and legacy, or build the image with the Dockerfile" >&2
    exit 1
}

"$here/rootfs.sh" "$root" "$2" /service-controller-manager
# The lab writes its kubeconfig to /tmp, and legacy iptables has its lock in /run.
install -d -m 1777 "$root/tmp"
install -d "$root/run"

extensions=(/usr/lib{,64,/*}/xtables/lib{xt,ipt,ip6t}_*.so)
((${#extensions[@]})) || lacks "the extensions of iptables"
for variant in nft legacy; do
    multi=xtables-$variant-multi
    program=$(command -v "$multi") || lacks "$multi"
    "$here/rootfs.sh" "$root" "$program" "/usr/sbin/$multi" "${extensions[@]}"
    for name in ip{,6}tables-"$variant"{,-save,-restore}; do ln -s "$multi" "$root/usr/sbin/$name"; done
done
# Like kube-proxy's image, this one uses nft on a node where the kubelet has no chain.
for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$root/usr/sbin/$name"; done

# Debian keeps licences in /usr/share/doc, where they refer to common-licenses. Most other distributions use /usr/share/licenses.
licences=(/usr/share/{doc/iptables*/copyright,licenses/iptables*/*})
((${#licences[@]})) || lacks "the licence of iptables"
licences+=(/usr/share/{doc,licenses}/{libmnl,libnftnl,libnfnetlink,libnetfilter?conntrack}*/{copyright,COPYING}*)
for licence in "${licences[@]}" /usr/share/common-licenses/{GPL-2,LGPL-2.1}*; do install -D -m 644 "$licence" "$root$licence"; done
