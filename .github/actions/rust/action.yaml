name: Rust
description: Selects the pinned toolchain, so that new lints cannot fail an unchanged commit, and restores the cached dependencies.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
        echo RUSTUP_TOOLCHAIN=1.100.1 >>"$GITHUB_ENV"
    - uses: Swatinem/rust-cache@v2
