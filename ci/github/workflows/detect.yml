# Checks nightly that the cluster forms reliably. Stops once the result is clear: after 15 passes with the default rates.
# On hosted runners, it also caches the images for pull requests, which can only share the default branch's cache.
name: detect

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions: {}

concurrency:
  group: detect
  cancel-in-progress: false

jobs:
  detect:
    name: How often does it fail?
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    permissions:
      contents: read # the sources
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # If pull requests test your own k3s, build it here too, and add the same `k3s: file:./k3s` below.
      - uses: $/.github/actions/harness
        with:
          command: detect
          scenario: bonding-vlans
          arguments: --until-confident
