# For the harness's own repository: a tag creates a release with the packages, their sha256 and a signed build provenance
# attestation. Check the attestation with `gh attestation verify FILE --repo OWNER/NAME`.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

defaults:
  run:
    shell: bash

concurrency:
  group: release-${{ github.ref }}
  cancel-in-progress: false

jobs:
  build:
    name: Build the packages
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    permissions:
      contents: read # the sources
    env:
      # Pinned for reproducible builds.
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
      - run: |
          package=$(ci/package --verify | tail -n 1)
          ci/installed "$package"
      - run: |
          ci/setup --cross
          ci/package --verify arm64
      # Tests installing with cargo, as described in docs/hosts.md.
      - run: ci/installed
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: package
          path: target/package/
          if-no-files-found: error

  # A separate job, so that no crate's build script runs with permission to publish.
  publish:
    name: Publish the release
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write # the release
      id-token: write # signing the attestation
      attestations: write # the attestation
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: package
          path: package
      - name: Verify the checksums
        working-directory: package
        run: sha256sum --check ./*.sha256
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: package/*
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          TAG: ${{ github.ref_name }}
        run: gh release create "$TAG" --verify-tag --generate-notes -- package/*
