version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: {interval: weekly}
    groups:
      compatible:
        update-types: [minor, patch]
        # Its minor versions need the review that docs/decisions/0021-watches.md describes.
        exclude-patterns: ["kube*"]
      kube:
        patterns: ["kube*", k8s-openapi]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/rust]
    schedule: {interval: monthly}
