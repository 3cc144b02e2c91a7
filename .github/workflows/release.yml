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
  # Not in a container, because the benchmarks start a cluster.
  train:
    runs-on: ubuntu-24.04
    outputs:
      rust: ${{ steps.tools.outputs.rust }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        id: tools
        run: |
          rustup toolchain install 1.100 --profile minimal --component llvm-tools
          echo "rust=$(rustc +1.100 --version | cut -d' ' -f2)" >>"$GITHUB_OUTPUT"
          sudo apt-get update
          sudo apt-get install --yes nginx-light haproxy wrk
      - name: Add swap for the 17 GB that the link of the instrumented program needs
        run: |
          sudo fallocate --length 8G /mnt/train.swap
          sudo chmod 600 /mnt/train.swap
          sudo mkswap /mnt/train.swap
          sudo swapon /mnt/train.swap
      - name: Record the profile
        run: |
          sudo git config --system --add safe.directory "$PWD"
          sudo env PATH="$PATH" RUSTUP_HOME="$HOME/.rustup" RUSTUP_TOOLCHAIN=1.100 deploy/release/train.sh amd64.pgo.tgz
      - uses: actions/upload-artifact@v4
        with:
          name: profile
          path: amd64.pgo.tgz
          if-no-files-found: error

  build:
    needs: train
    strategy:
      matrix:
        include:
          - runner: ubuntu-24.04
            files: amd64=target/amd64.pgo.tgz
          - runner: ubuntu-24.04-arm
            files: arm64
    runs-on: ${{ matrix.runner }}
    # The program links Debian's glibc, which the SBOM names. Another version of Rust would ignore the profile without a warning.
    container: rust:${{ needs.train.outputs.rust }}-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: profile
          path: target
      - name: Build the release files
        run: |
          git config --global --add safe.directory "$PWD"
          deploy/release/build.sh ${{ matrix.files }}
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
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: ubuntu-*
          merge-multiple: true
      - name: Publish the image for both architectures
        id: image
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          podman manifest create release
          for archive in "$PWD"/*.oci.tar; do podman manifest add release "oci-archive:$archive"; done
          podman manifest push --all --digestfile digest release "docker://ghcr.io/${GH_REPO,,}:${GITHUB_REF_NAME#v}"
          printf 'name=%s\ndigest=%s\n' "ghcr.io/${GH_REPO,,}" "$(cat digest)" >>"$GITHUB_OUTPUT"
          deploy/release/plan.sh "${GITHUB_REF_NAME#v}" "ghcr.io/${GH_REPO,,}@$(cat digest)" >"trireme-${GITHUB_REF_NAME#v}.plan.yaml"
      - name: Attest the image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
      - name: List the checksums
        run: sha256sum trireme[-_]* >SHA256SUMS
      - name: Attest the files
        uses: actions/attest@v4
        with:
          subject-checksums: SHA256SUMS
      - name: Publish the files
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes trireme[-_]* SHA256SUMS

  try:
    needs: publish
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    permissions:
      contents: read
      packages: read
      attestations: read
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
      - name: Pull an image, and make an outside request from its pod
        run: |
          kubectl -n hello create deployment web --image=nginx
          kubectl -n hello rollout status deployment/web --timeout 3m
          kubectl -n hello exec deployment/web -- curl -fsS --max-time 20 --retry 3 -o /dev/null https://github.com/robots.txt
      - name: Verify the attestations as the manual does
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release download "$GITHUB_REF_NAME" --pattern "*_$(dpkg --print-architecture).deb"
          gh attestation verify trireme_*.deb --repo "$GH_REPO"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          gh attestation verify "oci://ghcr.io/${GH_REPO,,}:${GITHUB_REF_NAME#v}" --repo "$GH_REPO"
      - name: Explain a failure
        if: failure()
        run: |
          kubectl get pods --all-namespaces --output wide
          kubectl get events --all-namespaces --field-selector type=Warning
