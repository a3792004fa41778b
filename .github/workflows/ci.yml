name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        part: [core, cluster, interop]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: python:3.15-bookworm # .ci/run needs Debian 12 and root
      options: --init --privileged # the full-disk tests mount a tmpfs
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests run released commits
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: git config --global --add safe.directory '*'
      - run: .ci/run ${{ matrix.part }}

  # These two jobs have not been run yet.
  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --no-deps --require-hashes -r requirements/dev.lock
      - run: python -m pip install --no-deps .
      - run: python -m pytest -q -n 2 # the subset in tests/windows/subset.py

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --no-deps --require-hashes -r requirements/dev.lock
      - run: OTTLA_COMPILE=1 python -m pip install --no-deps .
      - run: python -m pytest -q -n 2 tests/server/storage tests/server/test_*.py tests/testing tests/cli tests/server/registry

  wheels:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: checks
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install 'cibuildwheel>=4.4,<5'
      - run: python -m cibuildwheel --output-dir wheelhouse
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.os }}
          path: wheelhouse/*.whl
