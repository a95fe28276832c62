# A tag such as v0.4.0 publishes the image and the chart to this repository's packages, and drafts a release with the
# archives. Checked with actionlint, but never run on GitHub.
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

  publish:
    needs: [test, kind]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: azure/setup-helm@v5
      - name: Check that the tag names this version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "error: Cargo.toml has the version $version" >&2; exit 1; }
          {
            echo "VERSION=$version"
            echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}"
          } >>"$GITHUB_ENV"
      - name: Build the archive, the image and the chart
        run: |
          docker build --build-arg "SCM_COMMIT=${GITHUB_SHA:0:12}" --tag "$IMAGE:$VERSION" .
          # The image's binary is built on Debian 12, so it needs an older glibc than one built on this runner.
          docker cp "$(docker create "$IMAGE:$VERSION"):/service-controller-manager" "$RUNNER_TEMP"
          SCM_BINARY=$RUNNER_TEMP/service-controller-manager SCM_IMAGE=$IMAGE hack/release.sh dist
          tar -xzf dist/*.tar.gz -C "$RUNNER_TEMP" --strip-components 1
          helm package "$RUNNER_TEMP/charts/service-controller-manager" --destination dist
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE:$VERSION"
          helm push dist/*.tgz "oci://$IMAGE/charts"
          awk -v version="$VERSION" '/^## / { wanted = $2 == version; next } wanted' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes-file notes.md
