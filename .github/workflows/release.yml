name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: bash packaging/publish check "$GITHUB_REF_NAME"

  gate:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        tier: [gate, long]
    uses: ./.github/workflows/gate.yml
    with:
      tier: ${{ matrix.tier }}

  packages:
    needs: tag
    strategy:
      matrix:
        # The build runs the programs to profile them, so it cannot cross-compile.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    container:
      # The programs need at least the C library of this system, which is also that of the image.
      image: rust:1.100.1-bookworm
      # The profile must cover io_uring.
      options: --init --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Git distrusts the runner's clone in the container, and the programs would lose their commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/tools release
      - run: bash packaging/release
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.runner }}
          path: target/release-files/caskade*
          if-no-files-found: error

  publish:
    needs: [gate, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
          merge-multiple: true
          path: target/release-files
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.3.2-0
          init-shell: none
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - run: bash .ci/tools packaging
      - name: Build the chart and the book
        run: bash packaging/publish assemble "$IMAGE"
      - name: Upload the image, the chart and the files
        run: |
          docker login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          target/ci-tools/bin/helm registry login "${IMAGE%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          bash packaging/publish upload "$IMAGE"
        env:
          GH_TOKEN: ${{ github.token }}
