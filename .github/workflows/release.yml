# A tag such as v0.7.0 publishes the packages as a GitHub release, and the image and the chart under
# ghcr.io/OWNER/NAME. The packages also go to an index if the repository's variable PACKAGE_INDEX has its
# upload URL, and the index trusts this workflow. `python -m tests.release --help` explains the steps.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  REPOSITORY: ghcr.io/${{ github.repository }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      matrix:
        include:
          - {step: packages, system: ubuntu-24.04}
          - {step: image, system: ubuntu-24.04}
          - {step: image, system: ubuntu-24.04-arm}
          - {step: chart, system: ubuntu-24.04, wrapper: .ci/with-kind}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - if: matrix.step == 'packages'
        run: python -m pip install build
      - run: ${{ matrix.wrapper }} python -m tests.release ${{ matrix.step }} --tag "$GITHUB_REF_NAME" --repository "$REPOSITORY"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.step }}-${{ matrix.system }}
          path: dist
          if-no-files-found: error

  # By itself, so that the packages which the builds install have no right to publish.
  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      id-token: write
    env:
      GH_TOKEN: ${{ github.token }}
      INDEX: ${{ vars.PACKAGE_INDEX }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - if: vars.PACKAGE_INDEX != ''
        run: python -m pip install twine
      - run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - run: python -m tests.release publish --tag "$GITHUB_REF_NAME" --repository "$REPOSITORY" --index "$INDEX"
      - run: >-
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag dist/miniraft-*
          --notes "How to upgrade: $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/operating/upgrade.md"
