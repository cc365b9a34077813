# Checks that a cluster forms before a change is merged. If it does not, measures how often it fails.
name: cluster

on:
  pull_request:
  merge_group: # also run in merge queues

permissions: {}

concurrency:
  group: cluster-${{ github.ref }}
  cancel-in-progress: true

jobs:
  cluster:
    name: A cluster forms
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: read # the sources
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Build your k3s here, upload it as an artifact, and add `k3s: file:./k3s` below.
      - uses: $/.github/actions/harness
        with:
          scenario: bonding-vlans
          # comment.yml reads the records.
          keep: always

  # This job runs the pull request's code, so it has no write permissions. comment.yml posts the result.
  again:
    name: How often does it fail?
    needs: cluster
    if: failure()
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: read # the sources
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Download your k3s here, and add `k3s: file:./k3s` below. A rebuilt binary would have its own failure rate.
      - uses: $/.github/actions/harness
        with:
          command: detect
          scenario: bonding-vlans
          arguments: |
            --runs
            5
          artifact: harness-again
          keep: always
