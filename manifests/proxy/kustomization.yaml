# `kubectl apply -k manifests/proxy`: the node proxy, for a cluster without kube-proxy. Edit the values under `patches` first.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - rbac.yaml
  - daemonset.yaml
images:
  # Set newName and newTag to where you pushed the image.
  - name: service-controller-manager
    newName: service-controller-manager
    newTag: 0.13.0
patches:
  - target: {kind: DaemonSet, name: service-node-proxy}
    patch: |-
      # The API server's own address, because its cluster IP works only once the proxy runs. With several API servers,
      # use their load balancer.
      #   kubectl -n default get endpointslice kubernetes
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: KUBERNETES_SERVICE_HOST, value: REPLACE-WITH-API-SERVER-ADDRESS.invalid}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: KUBERNETES_SERVICE_PORT, value: "6443"}
      # The pod CIDRs, separated by commas.
      #   kubectl -n kube-system get configmap kubeadm-config -o yaml | grep podSubnet
      - op: add
        path: /spec/template/spec/containers/0/args/2
        value: --cluster-cidr=REPLACE-WITH-POD-CIDRS
      # iptables, which is kube-proxy's default, nftables or ipvs; see docs/reference/proxy.md.
      # nftables serves node ports only on the Node's primary addresses, and opens nothing in a firewall.
      - op: add
        path: /spec/template/spec/containers/0/args/3
        value: --proxy-mode=REPLACE-WITH-MODE
