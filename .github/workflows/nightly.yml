# Runs the shipped scenarios and the example under KVM, with the latest release of each of the three newest minor versions of k3s.
name: nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions: {}

defaults:
  run:
    shell: bash

concurrency:
  group: nightly
  cancel-in-progress: false

jobs:
  prepare:
    name: Choose the releases and build the package
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read # the sources
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    outputs:
      releases: ${{ steps.choose.outputs.releases }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Choose the releases
        id: choose
        run: |
          releases=$(ci/nightly/releases)
          echo "releases=$releases" >> "$GITHUB_OUTPUT"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Build the package
        run: |
          package=$(ci/package | tail -n 1)
          cp "$package" "$RUNNER_TEMP/package"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: package
          path: ${{ runner.temp }}/package
          if-no-files-found: error
          retention-days: 1

  run:
    name: k3s ${{ matrix.release }}
    needs: prepare
    runs-on: ubuntu-24.04
    timeout-minutes: 200
    permissions:
      contents: read # the sources
    strategy:
      fail-fast: false
      matrix:
        release: ${{ fromJSON(needs.prepare.outputs.releases) }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: package
          path: ${{ runner.temp }}
      - name: Install the harness
        run: ci/github/step install
        env:
          HARNESS_BINARY: ${{ runner.temp }}/package
          HARNESS_SHA256: ""
      - name: Prepare the machine
        run: ci/github/step machine
      - name: Run the scenarios
        # Shorter than the job's limit, so that the records are still uploaded.
        timeout-minutes: 180
        run: ci/nightly/run "$RELEASE" | tee --append "$GITHUB_STEP_SUMMARY"
        env:
          HARNESS: harness
          HARNESS_STATE_DIR: ${{ runner.temp }}/state
          RELEASE: ${{ matrix.release }}
      - name: Upload the records
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: runs-${{ matrix.release }}
          path: ${{ runner.temp }}/state/runs
          if-no-files-found: ignore
          retention-days: 14
