# A tag makes the image, and a draft of a release. actionlint checks this file, but it has never run on GitHub.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ${{ vars.REGISTRY }}/${{ github.repository }}
  CARGO_TARGET_DIR: /tmp/target

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
      - run: TAG=$GITHUB_REF_NAME make check-version

  gate:
    needs: version
    uses: ./.github/workflows/gate.yml

  audit:
    needs: version
    uses: ./.github/workflows/audit.yml

  packages:
    needs: [gate, audit]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    # The packages run on the system that has made them, and on newer ones.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      # The wheel is tried out with a newer Python than the container has.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          environment-name: release
          create-args: python=3.14
      - run: echo "$MAMBA_ROOT_PREFIX/envs/release/bin" >>"$GITHUB_PATH"
      - run: make package
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: ${{ env.CARGO_TARGET_DIR }}/packages
          if-no-files-found: error

  chart:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make chart
      - uses: actions/upload-artifact@v7
        with:
          name: chart
          path: ${{ env.CARGO_TARGET_DIR }}/packages
          if-no-files-found: error

  image:
    needs: gate
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
      - run: make image PGO=1
      - uses: docker/login-action@v4
        with:
          registry: ${{ vars.REGISTRY }}
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make push-image

  publish:
    needs: [packages, chart, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: ${{ env.CARGO_TARGET_DIR }}/packages
          merge-multiple: true
      - uses: docker/login-action@v4
        with:
          registry: ${{ vars.REGISTRY }}
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
