# Checked with actionlint, but never run on GitHub.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
  workflow_call:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-node@v7
        with: {node-version: 26}
      - uses: ./.github/actions/rust
      # The runners have cgroup v2, on which the stage "cluster" cannot run. kind.yaml covers part of it.
      - run: sudo --preserve-env env "PATH=$PATH" "CARGO_TARGET_DIR=$PWD/target" .ci/run ignored any-server
      - name: Let the cache read what root has built
        run: sudo chown -R "$USER" target ~/.cargo

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v3
      - uses: ./.github/actions/rust
      - run: |
          exports=$(hack/install-tools.sh linters)
          eval "$exports"
          cargo-deny --locked check advisories
