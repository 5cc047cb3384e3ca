name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      seed:
        description: Draws other cases, and installs the newest client libraries. Empty means the fixed seeds.
        type: string
        default: ""
      tier:
        description: The tier of .ci/run, gate or long.
        type: string
        default: gate

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100.1-bookworm
      # The tests use io_uring, network namespaces and mounts, and keep files in memory.
      options: --init --privileged --shm-size 10g
    steps:
      - uses: actions/checkout@v5
        with:
          # The gate builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.3.2-0
          init-shell: none
      # The clone belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: env ${SEED:+"CASKADE_FRESH=$SEED"} bash .ci/run "$TIER"
        env:
          TIER: ${{ inputs.tier || 'gate' }}
          SEED: ${{ inputs.seed }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.tier || 'gate' }}-logs-${{ github.run_attempt }}
          path: target/${{ inputs.tier || 'gate' }}
