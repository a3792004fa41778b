name: Weekly

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Fails when the newest release of Kafka differs from the recordings. docs/releasing.md says how to adopt it.
  newest-kafka:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: ./.github/actions/tools
      - run: make golden KAFKA_VERSION=newest GOLDEN=--check

  long-checks:
    strategy:
      fail-fast: false
      matrix:
        target: [release-check, soak]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.15-bookworm
      options: --init --privileged # for loop devices, network namespaces and podman
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests run released commits
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: git config --global --add safe.directory '*'
      - run: .ci/run # it also installs the programs that most tests need
      - run: >-
          apt-get install -y --no-install-recommends wine wine64 podman runc netavark aardvark-dns iptables debootstrap docker.io
          systemd-container iproute2 nftables vde-switch vde-wirefilter
      - run: make ${{ matrix.target }} MINUTES=240
      # This job commits nothing. Commit the artifact's .ci/soak-passed, so that the next run begins with other steps.
      - if: always() && matrix.target == 'soak'
        uses: actions/upload-artifact@v7
        with:
          name: soak
          path: |
            .cache/soak
            .ci/soak-passed
          include-hidden-files: true
