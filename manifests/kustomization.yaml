# `kubectl apply -k manifests`: the EndpointSlice, Endpoints and mirroring controllers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - rbac.yaml
  - deployment.yaml
  - disruption-budget.yaml
images:
  # Set newName and newTag to where you pushed the image.
  - name: service-controller-manager
    newName: service-controller-manager
    newTag: 0.3.0
