name: Fresh seeds
run-name: CASKADE_FRESH=${{ github.run_number }}0000

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        tier: [gate, long]
    uses: ./.github/workflows/gate.yml
    with:
      tier: ${{ matrix.tier }}
      # The simulator takes consecutive seeds, so the runs are 10,000 apart.
      seed: ${{ github.run_number }}0000
