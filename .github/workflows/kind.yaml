# Builds the Dockerfile and follows docs/start/kind.md on kind with Docker. Checked with actionlint, but never run on GitHub.
name: kind

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  guide:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        # Each release of kind lists the node images that it supports.
        kubernetes: [v1.36.4, v1.37.0]
    env:
      KIND_NODE_IMAGE: kindest/node:${{ matrix.kubernetes }}
      CARGO_INCREMENTAL: "0"
      SCM_TEST_KIND_CLUSTER: service-controllers
      SCM_TEST_KEEP_IMAGE: "1"
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      # hack/install-tools.sh cannot provide Helm and kubectl here, because conda-forge has no Kubernetes for Linux on Arm.
      - uses: azure/setup-helm@v5
        with: {version: v4.3.3}
      - uses: helm/kind-action@v1
        with: {version: v0.33.0, kubectl_version: "${{ matrix.kubernetes }}", install_only: true}
      - uses: ./.github/actions/rust
      - run: hack/kind-up.sh endpoints ledger webhook load-balancer
      - name: Follow the guide
        run: cargo test --workspace --locked --test cluster -- --ignored the_kind_guide
      - if: failure()
        run: kind export logs kind-logs --name "$SCM_TEST_KIND_CLUSTER"
      - if: failure()
        uses: actions/upload-artifact@v7
        with: {name: "kind-logs-${{ matrix.runner }}-${{ matrix.kubernetes }}", path: kind-logs}
