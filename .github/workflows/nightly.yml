# Every test, and fresh seeds: `make test-all`.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      MINIRAFT_REQUIRE_ALL: "1"
      MINIRAFT_REAL_ETCD: ${{ github.workspace }}/build/etcd/bin
      CONSTRAINTS: /dev/null # the newest versions, as users get them
      MINIRAFT_WINDOWS_PYTHON: ${{ github.workspace }}/build/wine/python/python.exe
      WINEPREFIX: ${{ github.workspace }}/build/wine/prefix
      WINEPATH: Z:${{ github.workspace }}/build/wine/python/Library/bin
      WINEDLLOVERRIDES: mscoree=;mshtml=
      WINEDEBUG: -all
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
      - name: Get wine and a Python for Windows
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends wine wine64
          micromamba create --yes --prefix "$PWD/build/wine/python" --platform win-64 --channel conda-forge python=3.13
          wine "$MINIRAFT_WINDOWS_PYTHON" -m ensurepip
          wine "$MINIRAFT_WINDOWS_PYTHON" -m pip install . pytest
      - name: Run all tests, as root because some of them mount disks
        run: |
          sudo chown --recursive root "$WINEPREFIX" # wine refuses another user's directory
          sudo --preserve-env env "PATH=$PATH" MINIRAFT_TEST_WITH_CLUSTER=.ci/with-kind .ci/run all

      - if: failure() || cancelled()
        uses: actions/upload-artifact@v6
        with:
          name: logs
          path: |
            build/failures
            build/long
