name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # Without a cache, the run also builds RocksDB, nextest and two versions of Aegis.
    timeout-minutes: 150
    container:
      # CI denies warnings, so its Rust version is fixed.
      image: rust:1.100-bookworm
      # The tests create namespaces, loop devices and overlay mounts, and leave orphans to reap.
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update
          apt-get install --yes --no-install-recommends dbus python3-venv systemd zstd
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: &cached |
            ~/.cache/aegis-updates
            /usr/local/cargo/bin/cargo-nextest
            /usr/local/cargo/registry
          key: ci-${{ hashFiles('Cargo.*', '.ci/run', '.github/workflows/ci.yml', 'xtask/**', 'raft/rocksdb-build/**') }}
          restore-keys: ci-
      - run: .ci/run
      - name: Keep the builds, even if a test failed
        if: ${{ !cancelled() && steps.cache.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v4
        with:
          path: *cached
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - name: Keep the test times
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: test-times
          path: target/nextest/*/junit.xml
