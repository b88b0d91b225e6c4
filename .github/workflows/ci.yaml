# Tests every push and pull request, runs the longer tests every night, and publishes a release for a version tag.
# See "Releasing" in CONTRIBUTING.md.
name: ci
on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    # The tests use Debian's packages. They need root to mount file systems and to create network namespaces.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --shm-size 1g
      volumes: ["/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || startsWith(github.ref, 'refs/tags/v')
    strategy:
      fail-fast: false
      matrix:
        target: [conformance, race]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --shm-size 1g
      volumes: ["/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }}

  # This job runs third-party build tools, so it has no write access.
  build:
    if: github.event_name == 'push' && startsWith(github.ref, 'refs/tags/v')
    needs: [test, long]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - uses: anchore/sbom-action/download-syft@v0
        with:
          syft-version: v1.44.0
      - run: make release RELEASE_VERSION="${GITHUB_REF_NAME#v}"
      - run: .ci/release-assets "$GITHUB_REF_NAME" "$GITHUB_REPOSITORY" dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist/assets
          if-no-files-found: error

  push:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: dist
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      # The Dockerfile cross-compiles, so it needs no emulator.
      - name: Push the image
        run: |
          docker buildx create --use
          docker buildx build --file deploy/Dockerfile --platform linux/amd64,linux/arm64 --sbom=true --push \
            --build-arg VERSION="$GITHUB_REF_NAME" --build-arg REVISION="$(git rev-parse HEAD)" \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --tag "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" .
      - name: Push the chart
        run: helm push "dist/leasemq-${GITHUB_REF_NAME#v}.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY,,}/charts"

  # The release comes last, because its chart refers to the image.
  release:
    needs: push
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check --strict checksums.txt
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true; fi
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$prerelease" \
            --title "LeaseMQ ${GITHUB_REF_NAME#v}" --notes-file notes.md checksums.txt leasemq*
