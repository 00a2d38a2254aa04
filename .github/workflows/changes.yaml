# This workflow has never run. actionlint accepts it.
name: changes

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: changes-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {python: "3.11", targets: check dist}
          - {python: "3.11", targets: coverage}
          - {python: "3.14", targets: test}
          - {python: "3.11", targets: test-clouds ARGS="-n 0 -k test_create_outage_heal_and_delete"}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Allow user namespaces for tests/namespaces
        if: matrix.targets == 'test' || matrix.targets == 'coverage'
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: make ${{ matrix.targets }} PYTHON=python
