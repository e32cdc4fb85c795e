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
          - parts: debezium migrations quix table-engines image
          - parts: thread-sanitizer fuzz helm-api-server
          - parts: arm64 macos portable
    uses: ./.github/workflows/parts.yml
    with:
      arguments: --long ${{ matrix.parts }}
      minutes: 340
