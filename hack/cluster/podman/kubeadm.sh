#!/bin/sh
# Wraps kubeadm on a kind node. It selects the local images, omits CoreDNS, and declares etcd external, because
# the local images have none for kubeadm's etcd pod.
set -eu
if [ "$1" = init ] && ! grep -q ^imageRepository /kind/kubeadm.conf; then
    sed -i -e '/^kind: ClusterConfiguration/a imageRepository: registry.invalid\netcd: {external: {endpoints: ["http://127.0.0.1:2379"]}}' \
        -e '/^kind: InitConfiguration/,/^---/s|^skipPhases:|&\n- addon/coredns|' /kind/kubeadm.conf
fi
# Otherwise the import of the images could use up kubeadm's timeout.
timeout 600 sh -c 'until [ -e /var/imported ]; do sleep 1; done'
exec /kind/kubeadm "$@"
