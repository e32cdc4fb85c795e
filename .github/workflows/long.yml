# The long tier, every night and on request.
name: Long tier

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      # The parts of a job share their builds. GitHub ends a job after six hours.
      matrix:
        include:
          - parts: basic lint helm inventory libraries
          - parts: sim bench cli
          - parts: clients copies system
          - parts: seeds
          - parts: release release-clients storm flink test-suites
          - parts: conformance
          - parts: upgrade
          - parts: debezium migrations quix table-engines
          - parts: thread-sanitizer fuzz
          - parts: arm64 macos portable
    uses: ./.github/workflows/parts.yml
    with:
      arguments: --long ${{ matrix.parts }}
      minutes: 340
  # These parts use the runner's own Docker, so they do not run in a container.
  docker:
    runs-on: ubuntu-24.04
    timeout-minutes: 340
    strategy:
      matrix:
        include:
          - parts: image
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-go@v5
        with:
          go-version-file: packaging/engines/modules/go/go.mod
          cache: false
      - run: .ci/run --long ${{ matrix.parts }}
  # The kubelet needs root and Debian 12 with cgroup v1, which GitHub's runners do not have. The
  # repository variable KUBELET_RUNNER names the label of such a runner.
  kubelet:
    if: vars.KUBELET_RUNNER != ''
    runs-on: ${{ vars.KUBELET_RUNNER }}
    timeout-minutes: 340
    strategy:
      matrix:
        include:
          - parts: chart
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests install the released charts.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run --long ${{ matrix.parts }}
