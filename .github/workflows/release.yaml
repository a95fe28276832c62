# A tag such as v0.4.0 publishes the image and the chart to this repository's packages, and drafts a release with the
# archives. The image is an index for amd64 and arm64. Checked with actionlint, but never run on GitHub.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yaml

  kind:
    uses: ./.github/workflows/kind.yaml

  build:
    needs: [test, kind]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - name: Check that the tag names this version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "error: Cargo.toml has the version $version" >&2; exit 1; }
      - name: Build the image and the archive
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          tagged=$image:${GITHUB_REF_NAME#v}-$ARCHITECTURE
          docker build --build-arg "SCM_COMMIT=${GITHUB_SHA:0:12}" --tag "$tagged" .
          docker save --output "image-$ARCHITECTURE.tar" "$tagged"
          # The image's binary is built on Debian 12, so it needs an older glibc than one built on this runner.
          docker cp "$(docker create "$tagged"):/service-controller-manager" "$RUNNER_TEMP"
          SCM_BINARY=$RUNNER_TEMP/service-controller-manager SCM_IMAGE=$image hack/release.sh dist
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ matrix.architecture }}
          path: |
            dist
            image-*.tar

  # Nothing is published unless both architectures were built.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: azure/setup-helm@v5
      - uses: actions/download-artifact@v8
        with: {pattern: release-*, merge-multiple: true}
      - name: Package the chart
        run: |
          tar -xzf dist/*-x86_64.tar.gz -C "$RUNNER_TEMP" --strip-components 1
          helm package "$RUNNER_TEMP/charts/service-controller-manager" --destination dist
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "image-$architecture.tar"
            docker push "$image:$version-$architecture"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version"-{amd64,arm64}
          helm push dist/*.tgz "oci://$image/charts"
          awk -v version="$version" '/^## / { wanted = $2 == version; next } wanted' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes-file notes.md
