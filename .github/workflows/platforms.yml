# CI runs as root in a container with Debian 12. This workflow covers the machines that developers use.
name: Platforms

on:
  schedule:
    - cron: "47 3 * * 1"
  pull_request:
    paths:
      - .github/workflows/platforms.yml
      - Cargo.lock
      - Makefile
      - tests/check-machine
      - tests/first-event
      - tests/install-beside
      - tests/services/*.sh
  workflow_dispatch:

permissions:
  contents: read

env:
  # The oldest version that the README promises.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  ubuntu:
    strategy:
      fail-fast: false
      matrix:
        # GitHub retires ubuntu-22.04 in April 2027.
        runner: [ubuntu-22.04, ubuntu-24.04, ubuntu-26.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: make dev, with the guide's first event
        run: tests/first-event
      - run: make demo
      - run: make test

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: make dev points to Compose
        run: |
          if make dev 2>advice; then exit 1; fi
          grep 'docker compose' advice
      - run: cargo run --locked -- --version
      # The tests that start Postgres or Kafka are compiled only on Linux.
      - run: cargo test --locked --no-fail-fast --lib --bins
