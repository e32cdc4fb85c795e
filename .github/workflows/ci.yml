# Every check of the repository, by the same script as everywhere else.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The long tier runs every night, and on request.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # scripts/setup is made for Debian.
      image: rust:1.95-bookworm
      # Tests mount file systems to simulate power loss, and create network namespaces.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the released commits.
          fetch-depth: 0
      # The newest clients need newer toolchains than Debian has.
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/setup-go@v5
        with:
          go-version-file: compat-tests/clients/go/go.mod
          cache: false
      # It installs the S3 server, cargo-nextest and cargo-deny.
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/ottla/rocksdb
            ~/.cache/ottla/kafka
            ~/.cache/ottla/released
          # A cache is written only once, and only the long tier builds the releases.
          key: >-
            ottla-${{ github.event_name == 'schedule' && 'long' || 'normal' }}-${{
            hashFiles('storage/rocksdb-sys/**', 'scripts/kafka-jars', 'scripts/upgrade-test') }}
      - run: rustup component add clippy rustfmt
      # The clone belongs to the runner's user, the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        if: github.event_name == 'push' || github.event_name == 'pull_request'
      - run: .ci/run --long
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
