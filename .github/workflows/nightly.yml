# The long checks: new seeds, soaks, fuzzing, the promised times, the count of instructions, and a cluster with the last release.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # One after the other, the parts would take longer than a job may.
    strategy:
      fail-fast: false
      matrix:
        parts: [tests, repetitions, simulation, soak, instructions macos, fuzzing]
    steps:
      - uses: actions/checkout@v4
        with:
          # tests/last-release needs the tags.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      # Tests with network namespaces and containers need root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run nightly ${{ matrix.parts }}
