# Measures the failure rate: splits many attempts across machines and merges the results. Fails if a shard is lost.
name: campaign

on:
  workflow_dispatch:
    inputs:
      scenario:
        description: Scenario name or file path
        default: bonding-vlans
      attempts:
        description: Number of attempts (1 to 1000)
        default: "20"
      shards:
        description: Number of machines (1 to 256)
        default: "5"

permissions: {}

defaults:
  run:
    shell: bash

concurrency:
  group: campaign-${{ github.run_id }}
  cancel-in-progress: false

jobs:
  plan:
    name: Plan the campaign
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read # the sources
    outputs:
      matrix: ${{ steps.shards.outputs.matrix }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: $/.github/actions/harness
        with:
          command: install
      - name: Split the attempts into shards
        id: shards
        env:
          SCENARIO: ${{ inputs.scenario }}
          ATTEMPTS: ${{ inputs.attempts }}
          SHARDS: ${{ inputs.shards }}
        run: |
          matrix=$(harness shards --runs "$ATTEMPTS" --shards "$SHARDS" --engine github --out "$RUNNER_TEMP/campaign.json" -- "$SCENARIO")
          echo "matrix=$matrix" >> "$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: campaign
          path: ${{ runner.temp }}/campaign.json
          if-no-files-found: error

  shard:
    name: Shard ${{ matrix.shard }}
    needs: plan
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    permissions:
      contents: read # the sources
    strategy:
      fail-fast: false
      matrix: ${{ fromJSON(needs.plan.outputs.matrix) }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: campaign
          path: ${{ runner.temp }}
      - uses: $/.github/actions/harness
        with:
          command: detect
          arguments: |
            --campaign
            ${{ runner.temp }}/campaign.json
            --shard
            ${{ matrix.shard }}
            --pack
            ${{ runner.temp }}/part-${{ strategy.job-index }}.zip
          artifact: harness-runs-${{ strategy.job-index }}
      - if: always()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: part-${{ strategy.job-index }}
          path: ${{ runner.temp }}/part-${{ strategy.job-index }}.zip
          if-no-files-found: warn

  merge:
    name: Merge the results
    needs: [plan, shard]
    # Runs even if a shard failed, to report what is missing.
    if: always() && needs.plan.result == 'success'
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read # the action
    steps:
      - uses: $/.github/actions/harness
        with:
          command: install
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: campaign
          path: ${{ runner.temp }}
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: part-*
          path: ${{ runner.temp }}/parts
          merge-multiple: true
      - name: Merge the shards
        run: |
          mkdir -p "$RUNNER_TEMP/parts"
          code=0
          harness merge --campaign "$RUNNER_TEMP/campaign.json" "$RUNNER_TEMP/parts" > "$RUNNER_TEMP/answer.txt" 2>&1 || code=$?
          # Indent by four spaces, so that neither Markdown nor the runner interprets the text.
          sed 's/^/    /' "$RUNNER_TEMP/answer.txt" | tee -a "$GITHUB_STEP_SUMMARY"
          exit "$code"
