# For each change, on several systems. All other tests run in nightly.yml.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  quick:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {system: ubuntu-24.04, python: "3.11"}
          - {system: ubuntu-24.04-arm, python: "3.13"}
          - {system: macos-latest, python: "3.12"}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make test
      - run: .venv/bin/python -m tests.gate medium

  # No member runs on Windows, so these are the client's tests against simulated ones.
  client:
    runs-on: windows-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install . pytest pytest-timeout
      - run: python -m pytest "@tests/client/on-windows.txt"
