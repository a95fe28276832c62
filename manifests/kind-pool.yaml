# Makes the webhook allocate for every Service of a kind cluster. hack/kind-up.sh applies it; see docs/kind.md.
# Without `lowerBand`, its bands are those of kube-apiserver.
apiVersion: service-control-plane.io/v1alpha1
kind: ServicePool
metadata: {name: cluster}
spec:
  priority: -1
  addresses: ["10.96.0.0/16"]
  nodePorts: [{firstPort: 30000, lastPort: 32767}]
