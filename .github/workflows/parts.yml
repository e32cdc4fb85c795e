# Runs some parts of scripts/test on one machine, for the other workflows.
name: Parts

on:
  workflow_call:
    inputs:
      arguments: { type: string, required: true }
      minutes: { type: number, required: true }

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100-bookworm
      # Tests mount file systems to simulate power loss, and create network namespaces.
      options: --privileged --init
      # The container's own /tmp is overlayfs, where the tests of syncfs cannot run.
      volumes: ["/mnt/ottla:/scratch"]
    env:
      TMPDIR: /scratch
      # The state of incremental builds would fill the runner's disk. The instruction guard needs
      # it all the same, because its baseline is from an incremental build.
      CARGO_INCREMENTAL: ${{ contains(inputs.arguments, 'bench') && '1' || '0' }}
    steps:
      - run: chmod 1777 "$TMPDIR"
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the released commits.
          fetch-depth: 0
      # The newest clients need newer toolchains than Debian has.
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
          key: >-
            ottla-${{ inputs.arguments }}-${{
            hashFiles('storage/rocksdb-sys/**', 'scripts/kafka-jars', 'scripts/upgrade-test') }}
      - run: rustup component add clippy rustfmt
      # The clone belongs to the runner's user, the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ inputs.arguments }}
