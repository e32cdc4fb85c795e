# The parts of scripts/test and a build for macOS, for each push.
name: CI

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    strategy:
      fail-fast: false
      # The parts of a job share their builds.
      matrix:
        include:
          - parts: basic libraries inventory
          - parts: lint
          - parts: sim clients conformance helm move
          - parts: cli copies system bench
    uses: ./.github/workflows/parts.yml
    with:
      arguments: ${{ matrix.parts }}
      minutes: 90

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: brew install kcat protobuf
      - name: Build, and write and read a record with kcat
        run: |
          scripts/run --port 9092 --data "$RUNNER_TEMP/data" -- sh -ec '
            echo hello | kcat -b localhost:9092 -P -t greetings
            kcat -b localhost:9092 -C -t greetings -e | grep -x hello'
