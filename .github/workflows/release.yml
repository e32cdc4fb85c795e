# Publishes the packages of every platform, and an image for both Linux architectures, for a tag
# such as v0.4.0. docs/contributing/releasing.md lists the variables and secrets that it needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        include:
          - { platform: linux-amd64, runner: ubuntu-24.04 }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm }
          - { platform: macos-arm64, runner: macos-15 }
      fail-fast: false
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names this version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - if: runner.os == 'Linux'
        run: sudo env "PATH=$PATH" scripts/setup --package
      - if: runner.os == 'macOS'
        run: brew install protobuf
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: scripts/package dist
      - name: Run the manual's examples with the wheel
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install dist/*.whl pytest confluent-kafka
          "$RUNNER_TEMP/venv/bin/python" compat-tests/clients/dev/manual.py pytest
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.platform }}
          path: dist

  publish:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      IMAGE: ${{ vars.IMAGE }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: ${{ runner.temp }}/built
      - name: Collect the packages
        run: |
          mkdir "$RUNNER_TEMP/dist"
          for folder in "$RUNNER_TEMP"/built/*; do
            (cd "$folder" && sha256sum --check SHA256SUMS && cp ottla* "$RUNNER_TEMP/dist")
          done
          cd "$RUNNER_TEMP/dist"
          sha256sum ottla* > SHA256SUMS
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Log in to the image's registry
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: docker login "${IMAGE%%/*}" -u "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
      # The binary of each tarball replaces the Dockerfile's build stage.
      - name: Push the image
        run: |
          tag="$IMAGE:${GITHUB_REF_NAME#v}"
          for architecture in amd64 arm64; do
            stage="$RUNNER_TEMP/stage-$architecture"
            mkdir -p "$stage/out"
            tar -xf "$RUNNER_TEMP/built/linux-$architecture"/*.tar.gz -C "$stage/out" --strip-components=1
            docker buildx build --file docker/Dockerfile --platform "linux/$architecture" \
              --build-context "build=$stage" --tag "$tag-$architecture" --push .
          done
          docker buildx imagetools create --tag "$tag" --tag "$IMAGE:latest" "$tag-amd64" "$tag-arm64"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag \
            --notes "CHANGELOG.md says what to do before you upgrade." "$RUNNER_TEMP"/dist/*
