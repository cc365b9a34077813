# Comments on a pull request with why its cluster failed to form, and how often. The same comment is updated by later runs,
# including passing ones. This workflow has write access, so it runs no code from the pull request. The records that it reads
# are untrusted: the harness validates them on import, and shows their content as plain text.
name: comment

on:
  workflow_run: # zizmor: ignore[dangerous-triggers] no code from the pull request is checked out or run
    workflows: [cluster]
    types: [completed]

permissions: {}

defaults:
  run:
    shell: bash

# Two concurrent runs could each create a comment.
concurrency:
  group: comment-${{ github.event.workflow_run.head_repository.id }}-${{ github.event.workflow_run.head_branch }}
  cancel-in-progress: false

jobs:
  comment:
    name: Comment on the pull request
    # A job that hits its `timeout-minutes` counts as cancelled. If newer commits cancelled it, no pull request is found below.
    if: github.event.workflow_run.event == 'pull_request' && contains(fromJSON('["failure", "success", "timed_out", "cancelled"]'), github.event.workflow_run.conclusion)
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      actions: read # the records of the failed run
      contents: read # the action
      pull-requests: write # the comment
    steps:
      - uses: $/.github/actions/harness
        with:
          command: install
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: harness-*
          path: ${{ runner.temp }}/records
          run-id: ${{ github.event.workflow_run.id }}
          github-token: ${{ github.token }}
      - name: Comment
        env:
          GITHUB_TOKEN: ${{ github.token }}
          HEAD: ${{ github.event.workflow_run.head_repository.owner.login }}:${{ github.event.workflow_run.head_branch }}
          SHA: ${{ github.event.workflow_run.head_sha }}
          CONCLUSION: ${{ github.event.workflow_run.conclusion }}
        run: |
          export GH_HOST=${GITHUB_SERVER_URL#https://}
          # The event does not identify the pull request if it comes from a fork.
          number=$(gh api --method GET "repos/$GITHUB_REPOSITORY/pulls" --raw-field state=open --raw-field "head=$HEAD" \
              --jq '[.[] | select(.head.sha == env.SHA) | .number][0] // empty')
          if [ -z "$number" ]; then
              echo "the pull request is closed, or has newer commits"
              exit 0
          fi
          export HARNESS_STATE_DIR=$RUNNER_TEMP/state
          # A job that failed before its run has no records.
          harness history import "$RUNNER_TEMP/records" || echo "failed to import some records"
          # A job that timed out has interrupted or killed its run.
          results=(failed interrupted unfinished) options=()
          if [ "$CONCLUSION" = success ]; then
              # Report a pass only by updating an existing comment.
              results=(passed) options=(--only-update)
          fi
          for result in "${results[@]}"; do
              run=$(harness history --result "$result" --limit 1 --json | jq --raw-output '.runs[0].id // empty')
              [ -z "$run" ] || break
          done
          if [ -z "$run" ]; then
              echo "no run ${results[*]}: see the job's log"
              exit 0
          fi
          harness comment "$run" --number "$number" --strict "${options[@]}"
