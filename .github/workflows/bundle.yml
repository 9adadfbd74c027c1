name: bundle

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  bundle:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04}
          - {arch: aarch64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
      - run: make bundle ARCH=${{ matrix.arch }}
      - name: Start it with glibc 2.28
        run: |
          sudo tar -xf dist/*.tar.gz -C /opt
          docker run --rm --volume /opt/intertie:/opt/intertie:ro rockylinux:8 /opt/intertie/bin/intertie server agent --help
      - uses: actions/upload-artifact@v4
        with:
          name: bundle-${{ matrix.arch }}
          path: dist/
          compression-level: 0
