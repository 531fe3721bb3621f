# The long checks, with new seeds and the release build. tests/README.md says what each part contains.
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
    # An hour for the part, and one for the installations and the builds.
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        part: [server, cluster, restarts, clients, partitions, containers, monitoring, applications, simulation, instructions, macos, msrv]
    steps:
      - uses: actions/checkout@v4
        with:
          # tests/last-release needs the history.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      # Tests with network namespaces and containers need root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run nightly ${{ matrix.part }}
