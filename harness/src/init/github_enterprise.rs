//! Adapts the GitHub Actions files to a GitHub Enterprise Server, which lacks some features of github.com. Pure.
//!
//! | github.com | GitHub Enterprise Server |
//! |---|---|
//! | `$/` names an action of the workflow's commit | the sources are checked out first, and `./` names it |
//! | artifact actions from version 4 on | version 3, which fetches nothing of another run: `gh` does |
//! | every version of GitHub's actions | those that the server comes with: here, versions of 2024, which all supported
//! servers have |
//! | hosted runners, and a cache for their images | self-hosted runners, which keep their images |

/// The actions that are bundled with a server, and the versions that work there.
const BUNDLED: [(&str, &str); 2] = [
    ("actions/checkout@", "11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2"),
    ("actions/upload-artifact@", "c24449f33cd45d4826c6702db7e49f7cdb9b551d # v3.2.1-node20"),
];

/// The prefix of each workflow step.
const STEP: &str = "\n      - ";

const CHECKOUT: &str = "uses: actions/checkout@
        with:
          persist-credentials: false";

/// The step that downloads the records of another run. It succeeds even if there are none, so that the run's failure is
/// still reported.
const DOWNLOAD: &str = r#"name: Fetch the records
        env:
          GITHUB_TOKEN: ${{ github.token }}
          RUN: ${{ github.event.workflow_run.id }}
        run: |
          mkdir -p "$RUNNER_TEMP/records"
          gh run download "$RUN" --repo "$GH_HOST/$GITHUB_REPOSITORY" --pattern 'harness-*' --dir "$RUNNER_TEMP/records" ||
              echo "no records found for the run""#;

/// Adapts a workflow to the server at `host`.
pub(super) fn workflow(text: &str, host: &str) -> String {
    let mut steps: Vec<String> = Vec::new();
    for step in text.split(STEP) {
        let is_first = steps.last().is_some_and(|before| before.ends_with("steps:"));
        if is_first && step.contains("uses: $/") {
            steps.push(CHECKOUT.to_owned());
        }
        let fetches = step.starts_with("uses: actions/download-artifact@");
        steps.push(if fetches { DOWNLOAD.to_owned() } else { step.replace("uses: $/", "uses: ./") });
    }
    let token = "          GITHUB_TOKEN: ${{ github.token }}\n";
    let for_gh = format!("{token}          GH_ENTERPRISE_TOKEN: ${{{{ github.token }}}}\n          GH_HOST: {host}\n");
    let text = steps.join(STEP).replace(token, &for_gh);
    pin_bundled_versions(&text).replace("runs-on: ubuntu-24.04", "runs-on: self-hosted")
}

/// Adapts the action: leaves out the cache, which only hosted runners need.
pub(super) fn action(text: &str) -> String {
    let of_hosted = |part: &&str| part.contains("uses: actions/cache/") || part.contains("/step\" key'");
    let parts: Vec<&str> = text.split("\n\n").filter(|part| !of_hosted(part)).collect();
    let text = parts.join("\n\n");
    let is_unused = |line: &str| line.starts_with("# Workflows refer to it as `$/") || line.contains("steps.key.");
    let lines = text.lines().filter(|line| !is_unused(line));
    pin_bundled_versions(&lines.collect::<Vec<_>>().join("\n"))
}

fn pin_bundled_versions(text: &str) -> String {
    let line = |line: &str| {
        let found = BUNDLED.iter().find_map(|(action, version)| Some((line.find(action)? + action.len(), version)));
        found.map_or_else(|| line.to_owned(), |(end, version)| format!("{}{version}", &line[..end]))
    };
    text.lines().map(|one| line(one) + "\n").collect()
}
