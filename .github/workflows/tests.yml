# The checks for each change. A release runs them, too.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/lint needs the history to tell which files are new.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring
      # Tests with network namespaces and containers need root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run

  # A newcomer's way: Compose builds the image from the sources, and pulls the other images.
  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update && sudo apt-get install -y redis-tools
      - name: The commands of the README
        run: |
          sed -n '/^### A cluster in containers/,/^##/p' README.md |
            awk '/^```/ { inside = ($0 == "```sh"); next } inside' >"$RUNNER_TEMP/commands"
          bash -ex "$RUNNER_TEMP/commands"
          test "$(redis-cli -p 6380 GET greeting)" = hello
      - name: The page, Prometheus and Grafana answer
        run: |
          docker compose -f docker/compose.yml --profile monitoring up -d
          for path in 9380/overview.json 9090/-/ready 3000/api/health; do
            curl --fail --retry 60 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$path"
          done

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked --path .
      - name: A key survives a restart
        run: |
          start() {
            larder --dir "$RUNNER_TEMP" &
            server=$!
            until larder cli PING; do kill -0 "$server"; sleep 0.2; done
          }
          start
          larder cli SET greeting hello
          kill "$server"
          wait "$server"
          start
          test "$(larder cli GET greeting)" = hello
          kill "$server"
          wait "$server"
      - name: Three nodes form a cluster
        run: |
          for port in 7001 7002 7003; do
            larder --port "$port" --metrics-port 0 --cluster-seeds 127.0.0.1:17001 --cluster-bootstrap-expect 3 &
          done
          larder cluster wait -p 7001 --size 3
          larder cli -c -p 7001 SET greeting hello
          test "$(larder cli -c -p 7002 GET greeting)" = hello
