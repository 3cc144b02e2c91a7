name: Release
on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']
permissions:
  contents: read
concurrency: release-${{ github.ref }}
defaults:
  run:
    shell: bash
jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The program links Debian's glibc, which the SBOM names.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the release files
        run: |
          git config --global --add safe.directory "$PWD"
          deploy/release/build.sh
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist/trireme*
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Publish the image for both architectures
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          podman manifest create release
          for archive in "$PWD"/*.oci.tar; do podman manifest add release "oci-archive:$archive"; done
          podman manifest push --all release "docker://ghcr.io/${GH_REPO,,}:${GITHUB_REF_NAME#v}"
      - name: Publish the files
        run: |
          sha256sum trireme[-_]* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes trireme[-_]* SHA256SUMS

  try:
    needs: publish
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/cluster
        with:
          version: ${{ github.ref_name }}
          repository: ${{ github.repository }}
      - name: Run the example on the published release
        run: |
          kubectl apply -f deploy/examples/hello.yaml
          kubectl -n hello rollout status deployment/hello --timeout 2m
