# Builds the Dockerfile and follows docs/kind.md on kind with Docker. Checked with actionlint, but never run on GitHub.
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
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      matrix:
        kubernetes: [v1.34.0, v1.35.0]
    env:
      KIND_NODE_IMAGE: kindest/node:${{ matrix.kubernetes }}
      CARGO_INCREMENTAL: "0"
      SCM_TEST_KIND_CLUSTER: service-controllers
      SCM_TEST_KEEP_IMAGE: "1"
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v3
      - uses: helm/kind-action@v1
        with: {version: v0.31.0, install_only: true}
      - uses: ./.github/actions/rust
      - run: hack/kind-up.sh endpoints ledger webhook load-balancer
      - name: Follow the guide
        run: |
          exports=$(hack/install-tools.sh kubernetes)
          eval "$exports"
          cargo test --workspace --locked --test cluster -- --ignored the_kind_guide
      - if: failure()
        run: kind export logs kind-logs --name "$SCM_TEST_KIND_CLUSTER"
      - if: failure()
        uses: actions/upload-artifact@v6
        with: {name: "kind-logs-${{ matrix.kubernetes }}", path: kind-logs}
