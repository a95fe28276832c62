# shellcheck shell=bash disable=SC2154 # The variables come from common.sh.
# Sets up the control plane and the kubelets' credentials with kubeadm.

write_kubeadm_config() {
    cat >"$state/kubeadm.yaml" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $(address n1)}
nodeRegistration: {name: n1, taints: [], criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $1
imageRepository: registry.invalid
controlPlaneEndpoint: $(address n1):6443
networking: {serviceSubnet: 10.96.0.0/16}
etcd: {external: {endpoints: ["http://127.0.0.1:2379"]}}
# One of each runs, and on a busy machine a lost Lease would only restart it.
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
controllerManager:
  extraArgs:
    - {name: leader-elect, value: "false"}
    - name: controllers
      value: "${CONTROLLERS:-*,bootstrapsigner,tokencleaner,-endpointslice-controller,-endpoints-controller,-endpointslice-mirroring-controller}"
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: "iptables"
clusterCIDR: 10.244.0.0/20 # unlike the range that tests pass as a flag, so that tests can tell them apart
conntrack: {maxPerCore: 0} # the size of that table is host-wide
END
}

phase() { on n1 kubeadm init phase "$@" --config "$state/kubeadm.yaml" >>"$state/kubeadm.log" 2>&1 || die "kubeadm failed: see $state/kubeadm.log"; }

start_kubernetes() {
    local version=$1 node
    write_kubeadm_config "$version"
    phase certs all
    phase kubeconfig all
    phase control-plane all
    for node in $(nodes); do
        if [ "$node" != n1 ]; then
            on "$node" cp "$state/nodes/n1/etc/kubernetes/pki/ca.crt" /etc/kubernetes/pki/
            on n1 kubeadm kubeconfig user --config "$state/kubeadm.yaml" --org system:nodes --client-name "system:node:$node" \
                2>>"$state/kubeadm.log" | on "$node" sh -c 'umask 077; cat >/etc/kubernetes/kubelet.conf'
        fi
        on "$node" touch /var/lib/kubelet/go
    done
    wait_for 240 on n1 kubectl get --raw /readyz
    say "the API server is ready"

    for node in $(nodes); do wait_for 120 on n1 kubectl wait --for=condition=Ready "node/$node"; done
    phase upload-config kubeadm
    # A current kubeadm grants the API server its access to the kubelets in this phase.
    phase bootstrap-token --skip-token-print
    phase mark-control-plane
    wait_for 120 on n1 kubectl get serviceaccount default
    say "the nodes are Ready"
}

# install_kube_proxy MODE
install_kube_proxy() {
    [[ $1 =~ ^(iptables|nftables)$ ]] || die "unknown kube-proxy mode '$1': expected iptables or nftables"
    import_image kube-proxy
    # The hostPath /lib/modules would be created on the host if it is missing there.
    on n1 kubeadm init phase addon kube-proxy --config "$state/kubeadm.yaml" --print-manifest 2>>"$state/kubeadm.log" |
        sed "s| path: /lib/modules| path: /var/lib/modules|; s|mode: iptables|mode: $1|" | on n1 kubectl apply -f - >/dev/null
    on n1 kubectl -n kube-system rollout status daemonset/kube-proxy --timeout=180s >/dev/null
}
