# The full test suite, the long runs, and the client under wine.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        part: [gate, long-runs]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      MINIRAFT_REQUIRE_ALL: "1"
      MINIRAFT_REAL_ETCD: ${{ github.workspace }}/build/etcd/bin
      CONSTRAINTS: /dev/null # the newest versions, as users get them
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make etcd
      - uses: mamba-org/setup-micromamba@v2
      - name: Get a browser, which Ubuntu has only as a snap
        run: |
          make .venv/installed-dev
          PLAYWRIGHT_BROWSERS_PATH=build/browser .venv/bin/playwright install --with-deps --only-shell chromium
          sudo ln -s "$(find "$PWD/build/browser" -type f -name '*headless?shell')" /usr/local/bin/chromium-headless-shell
      - if: matrix.part == 'gate'
        name: Run the full suite, as root because some tests mount disks
        run: sudo --preserve-env env "PATH=$PATH" MINIRAFT_TEST_WITH_CLUSTER=.ci/with-kind .ci/run
      - if: matrix.part == 'long-runs'
        run: sudo --preserve-env env "PATH=$PATH" .ci/run long MINUTES=120

      - if: failure() && matrix.part == 'long-runs'
        uses: actions/upload-artifact@v6
        with:
          name: logs
          path: build/long

  wine:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      MINIRAFT_REQUIRE_ALL: "1"
      MINIRAFT_WINDOWS_PYTHON: ${{ github.workspace }}/build/wine/python/python.exe
      WINEPREFIX: ${{ github.workspace }}/build/wine/prefix
      WINEPATH: Z:${{ github.workspace }}/build/wine/python/Library/bin
      WINEDLLOVERRIDES: mscoree=;mshtml=
      WINEDEBUG: -all
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: mamba-org/setup-micromamba@v2
      - name: Get wine and a Python for Windows
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends wine wine64
          micromamba create --yes --prefix "$PWD/build/wine/python" --platform win-64 --channel conda-forge python=3.13
          wine "$MINIRAFT_WINDOWS_PYTHON" -m ensurepip
          wine "$MINIRAFT_WINDOWS_PYTHON" -m pip install . pytest
      - run: make test-all ARGS=wine
