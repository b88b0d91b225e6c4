# Tests every push and pull request, runs the longer tests every night, and publishes a release for a version tag.
# See docs/contributing/releasing.md.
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
    # Podman needs the host's cgroups, and overlay mounts need a /tmp that is not itself on an overlay.
    container:
      image: docker.io/library/golang:1.27-bookworm
      options: --privileged --init --cgroupns host --shm-size 1g
      volumes: ["/dev:/dev", /tmp]
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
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
    timeout-minutes: 300
    permissions:
      contents: read
    container:
      image: docker.io/library/golang:1.27-bookworm
      options: --privileged --init --cgroupns host --shm-size 1g
      volumes: ["/dev:/dev", /tmp]
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade tests build the previous release
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # RabbitMQ 4, MySQL 8 and OpenTofu come from conda-forge.
      - if: matrix.target == 'conformance'
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: make ${{ matrix.target }}

  guides:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || startsWith(github.ref, 'refs/tags/v')
    runs-on: ubuntu-24.04 # has Docker and kubectl
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version-file: go.mod
          cache: false
      - run: go install sigs.k8s.io/kind@v0.30.0
      - run: go install helm.sh/helm/v4/cmd/helm@v4.2.1
      - run: .ci/kind create
      - run: make guides ENGINE=unix:///var/run/docker.sock CLUSTER=kind-leasemq

  vulncheck:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || startsWith(github.ref, 'refs/tags/v')
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version-file: go.mod
          cache: false
      - run: make vulncheck

  # This job runs third-party build tools, so it has no write access.
  build:
    if: github.event_name == 'push' && startsWith(github.ref, 'refs/tags/v')
    needs: [test, long, guides, vulncheck]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
    outputs:
      latest: ${{ steps.version.outputs.latest }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
          fetch-depth: 0
      - run: .ci/release-check-pins
      - name: Compare the tag with the other releases
        id: version
        run: |
          latest=$(.ci/release-is-latest "$GITHUB_REF_NAME")
          echo "latest=$latest" >>"$GITHUB_OUTPUT"
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version-file: go.mod
          cache: false
      # Go's checksum database verifies this version. Syft's own action runs an installer from a branch.
      - run: go install -ldflags '-X main.version=1.44.0' github.com/anchore/syft/cmd/syft@v1.44.0
      - run: make release RELEASE_VERSION="${GITHUB_REF_NAME#v}"
      - run: .ci/release-assets "$GITHUB_REF_NAME" "$GITHUB_REPOSITORY" dist
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: dist/assets
          if-no-files-found: error
      - run: make docs
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: bin/docs
          retention-days: 30

  # The outputs have the form NAME@DIGEST, because a tag could move before it is signed.
  push:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    outputs:
      image: ${{ steps.images.outputs.image }}
      dev-image: ${{ steps.images.outputs.dev-image }}
      mosquitto-image: ${{ steps.images.outputs.mosquitto-image }}
      chart: ${{ steps.chart.outputs.chart }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
          path: dist
      # The broker is cross-compiled, but the Debian-based images install packages on their own architecture.
      - uses: docker/setup-qemu-action@96fe6ef7f33517b61c61be40b68a1882f3264fb8 # v4.2.0
        with:
          image: docker.io/tonistiigi/binfmt:latest
          platforms: arm64
          cache-image: false
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push the images
        id: images
        env:
          BUILDER_IMAGE: docker.io/moby/buildkit:buildx-stable-1
          SCANNER_IMAGE: docker.io/docker/buildkit-syft-scanner:stable-1
        run: |
          push() { # OUTPUT NAME [BUILD FLAG...]
            docker buildx build --file deploy/Dockerfile --platform linux/amd64,linux/arm64 --push \
              --attest "type=sbom,generator=$SCANNER_IMAGE" \
              --build-arg VERSION="$GITHUB_REF_NAME" --build-arg REVISION="$(git rev-parse HEAD)" \
              --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --metadata-file "$RUNNER_TEMP/$1.json" --tag "$2:${GITHUB_REF_NAME#v}" "${@:3}" .
            digest=$(jq --exit-status --raw-output '."containerimage.digest"' "$RUNNER_TEMP/$1.json")
            echo "$1=$2@$digest" >>"$GITHUB_OUTPUT"
          }
          docker buildx create --use --driver docker-container --driver-opt "image=$BUILDER_IMAGE"
          push image "ghcr.io/${GITHUB_REPOSITORY,,}"
          push dev-image "ghcr.io/${GITHUB_REPOSITORY,,}-dev" --target dev
          push mosquitto-image "ghcr.io/${GITHUB_REPOSITORY,,}-mosquitto" --target mosquitto
      - name: Push the chart
        id: chart
        run: |
          charts=ghcr.io/${GITHUB_REPOSITORY,,}/charts
          helm push "dist/leasemq-${GITHUB_REF_NAME#v}.tgz" "oci://$charts" 2>&1 | tee "$RUNNER_TEMP/helm.log"
          digest=$(grep -oP '^Digest: \Ksha256:\w+' "$RUNNER_TEMP/helm.log")
          echo "chart=$charts/leasemq@$digest" >>"$GITHUB_OUTPUT"

  # A job with an ID token can sign in the workflow's name, so it neither checks out nor builds anything.
  sign:
    needs: [build, push]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
      packages: write
    env:
      IMAGE: ${{ needs.push.outputs.image }}
      DEV_IMAGE: ${{ needs.push.outputs.dev-image }}
      MOSQUITTO_IMAGE: ${{ needs.push.outputs.mosquitto-image }}
      CHART: ${{ needs.push.outputs.chart }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      # This action contains the checksum of its default version of cosign.
      - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      # The verification is the one in docs/start/installation.md.
      - name: Sign and verify
        run: |
          signer=(--certificate-oidc-issuer https://token.actions.githubusercontent.com
            --certificate-identity "https://github.com/$GITHUB_REPOSITORY/.github/workflows/ci.yaml@$GITHUB_REF")
          cosign sign-blob --yes --bundle checksums.txt.sigstore.json checksums.txt
          cosign verify-blob "${signer[@]}" --bundle checksums.txt.sigstore.json checksums.txt
          for artifact in "$IMAGE" "$DEV_IMAGE" "$MOSQUITTO_IMAGE" "$CHART"; do
            cosign sign --yes "$artifact"
            cosign verify "${signer[@]}" "$artifact"
          done
      # The LocalStack modules of Testcontainers need this tag. It points to the signed digest.
      - name: Tag the images as latest
        if: needs.build.outputs.latest == 'true'
        run: |
          for artifact in "$IMAGE" "$DEV_IMAGE" "$MOSQUITTO_IMAGE"; do
            docker buildx imagetools create --tag "${artifact%@*}:latest" "$artifact"
          done
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: signature
          path: checksums.txt.sigstore.json
          if-no-files-found: error

  release:
    needs: [build, sign]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: signature
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          LATEST: ${{ needs.build.outputs.latest }}
        run: |
          sha256sum --check --strict checksums.txt
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true LATEST=false; fi
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$prerelease" \
            --latest="$LATEST" --title "LeaseMQ ${GITHUB_REF_NAME#v}" --notes-file notes.md checksums.txt* leasemq*

  # The site's links are relative, so it works under the repository's path.
  site:
    if: needs.build.outputs.latest == 'true'
    needs: [build, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
        id: pages
