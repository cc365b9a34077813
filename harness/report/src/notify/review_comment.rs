//! Writes the harness's single comment on a pull request (GitHub) or merge request (GitLab): the latest run in full,
//! and one line for each earlier run.
//!
//! Those lines are read back from the comment, which other people may have edited. A line is therefore kept only if it
//! is a short text in backticks, where nothing is formatted.
//!
//! Only a comment by the token's own user is updated. Anyone can post a comment with the harness's marker, and its
//! author could edit it later.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use crate::{COMMENT_BYTES_MAX, ReportedRun, markdown};
use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use support::retry::Policy;

use crate::notify::Message;
use crate::notify::send::{Client, RetryConfig, SendError, Target, rate_limit_pause};
use crate::notify::text_limits::truncate_escaped;

/// The invisible first line of the comment, used to find it again.
const MARKER: &str = "<!-- harness: results of runs -->";
/// Maximum number of results listed.
const RESULTS_MAX: usize = 20;
/// The longest result, in UTF-16 units.
const RESULT_MAX: usize = 250;
/// Maximum number of lines about the test's failure rate.
const LINES_MAX: usize = 12;
/// Bytes reserved for the escapes that [`without_commands`] adds.
const ESCAPES_BYTES: usize = 200;
/// Comments requested per page. Each has up to 64 Ki characters.
const PAGE: usize = 50;
/// Maximum number of comment pages requested.
const PAGES_MAX: usize = 40;
/// Maximum response size, in bytes.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The pull request with its comments, oldest first.
const FIND: &str = "query($owner: String!, $name: String!, $number: Int!, $after: String, $page: Int!) {
  repository(owner: $owner, name: $name) { pullRequest(number: $number) {
    id comments(first: $page, after: $after) { pageInfo { hasNextPage endCursor } nodes { id body viewerDidAuthor } }
  } }
}";
const CREATE: &str =
    "mutation($id: ID!, $body: String!) { addComment(input: {subjectId: $id, body: $body}) { clientMutationId } }";
const UPDATE: &str =
    "mutation($id: ID!, $body: String!) { updateIssueComment(input: {id: $id, body: $body}) { clientMutationId } }";

/// A pull or merge request, with the token for commenting on it.
pub struct ReviewComment {
    api: Target,
    token: String,
    number: u32,
    project: Project,
    only_update: bool,
}

enum Project {
    GitHub { owner: String, name: String },
    GitLab { id: u64 },
}

/// Builds the comment's new text from its current text. Returns `None` if nothing should be written.
type BuildText<'a> = &'a dyn Fn(Option<&str>) -> Option<String>;

/// Why no pull or merge request can be commented on.
#[derive(Debug, thiserror::Error)]
pub enum PlaceError {
    #[error("{0} is missing or invalid")]
    Variable(&'static str),
    /// The job does not belong to a pull or merge request, and no number was given.
    #[error("this job does not belong to a pull or merge request; specify one with --number")]
    Number,
    /// The service's URL is unusable.
    #[error(transparent)]
    Url(#[from] SendError),
}

impl ReviewComment {
    /// Finds the request from a CI job's environment variables. `number` overrides the number in them.
    pub fn find(variable: impl Fn(&str) -> Option<String>, number: Option<u32>) -> Result<Self, PlaceError> {
        let get =
            |name: &'static str| variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let need = |name: &'static str| get(name).ok_or(PlaceError::Variable(name));
        let token = |name: &'static str| {
            need(name).and_then(|token| {
                let is_token = token.bytes().all(|byte| byte.is_ascii_graphic());
                if is_token { Ok(token) } else { Err(PlaceError::Variable(name)) }
            })
        };
        if get("GITLAB_CI").is_some() {
            let number = number.or_else(|| get("CI_MERGE_REQUEST_IID")?.parse().ok()).ok_or(PlaceError::Number)?;
            // The pipeline of a merge request from a fork may run in the fork, but the request belongs to the project
            // it was opened in.
            let (request, job) = ("CI_MERGE_REQUEST_PROJECT_ID", "CI_PROJECT_ID");
            let project = if get(request).is_some() { request } else { job };
            let id = need(project)?.parse().map_err(|_| PlaceError::Variable(project))?;
            // A runner that needs certificates for its GitLab passes them on to its jobs in these variables.
            let file = |name| get(name).map(PathBuf::from);
            let certificates = support::web::Certificates {
                authorities: file("CI_SERVER_TLS_CA_FILE"),
                client_identity: file("CI_SERVER_TLS_CERT_FILE").zip(file("CI_SERVER_TLS_KEY_FILE")),
            };
            let api = Target::parse(&need("CI_API_V4_URL")?)?.with_certificates(certificates);
            return Ok(Self {
                api,
                token: token("GITLAB_TOKEN")?,
                number,
                project: Project::GitLab { id },
                only_update: false,
            });
        }
        let repository = need("GITHUB_REPOSITORY")?;
        let (owner, name) = repository.split_once('/').ok_or(PlaceError::Variable("GITHUB_REPOSITORY"))?;
        let of_ref = || get("GITHUB_REF")?.strip_prefix("refs/pull/")?.split('/').next()?.parse().ok();
        let number = number.or_else(of_ref).ok_or(PlaceError::Number)?;
        let api = get("GITHUB_GRAPHQL_URL").unwrap_or_else(|| "https://api.github.com/graphql".to_owned());
        let project = Project::GitHub { owner: owner.to_owned(), name: name.to_owned() };
        Ok(Self { api: Target::parse(&api)?, token: token("GITHUB_TOKEN")?, number, project, only_update: false })
    }

    /// With `only_update`, an existing comment is updated, but no new one is created.
    #[must_use]
    pub fn only_update(self, only_update: bool) -> Self {
        Self { only_update, ..self }
    }

    /// The timeout and retry policy for comments. GitHub's rate limits on commenting last a minute or more.
    #[must_use]
    pub fn retry_config() -> RetryConfig {
        let policy = Policy::Exponential {
            initial: Duration::from_millis(500),
            max_interval: Duration::from_secs(5),
            max_elapsed: Duration::from_secs(180),
            max_attempts: 4,
        };
        RetryConfig { retry_after_max: Duration::from_secs(90), policy, ..RetryConfig::default() }
    }

    /// Writes the result of `run` into the comment, together with `how_often`, a text about its test's failure rate.
    /// Creates the comment if there is none.
    ///
    /// # Errors
    /// [`SendError`] of the last attempt.
    pub async fn post(
        &self,
        run: &ReportedRun,
        how_often: Option<&str>,
        retry_config: &RetryConfig,
    ) -> Result<(), SendError> {
        let client = Client::new(&self.api, retry_config)?.repeatable();
        let is_wanted = |before: Option<&str>| before.is_some() || !self.only_update;
        let text = |before: Option<&str>| is_wanted(before).then(|| comment(run, how_often, before));
        // Every attempt searches for the comment first, so one that was created despite an error is not duplicated.
        let attempt = || async {
            match &self.project {
                Project::GitHub { owner, name } => self.on_github(&client, owner, name, &text).await,
                Project::GitLab { id } => self.on_gitlab(&client, *id, &text).await,
            }
        };
        client.with_retries(attempt).await
    }

    async fn on_github(
        &self,
        client: &Client<'_>,
        owner: &str,
        name: &str,
        text: BuildText<'_>,
    ) -> Result<(), SendError> {
        let graphql = async |query: &str, variables: Value| {
            let body = json!({ "query": query, "variables": variables }).to_string();
            let request = client.post(self.api.url.clone(), body).bearer_auth(&self.token);
            let answer = client.send_request(request, ANSWER_BYTES_MAX).await?;
            let response: Value = parse_json(client, &answer.bytes)?;
            let Some(error) = response.pointer("/errors/0/message") else { return Ok(response) };
            // GraphQL reports errors, including rate limits, with status 200.
            let error = error.as_str().unwrap_or("unknown error");
            Err(match rate_limit_pause(error) {
                Some(pause) => client.status_error(StatusCode::OK, error, answer.retry_after.or(Some(pause)), true),
                None => client.invalid_response(error),
            })
        };
        let mut after = None;
        for _ in 0..PAGES_MAX {
            let variables =
                json!({ "owner": owner, "name": name, "number": self.number, "after": after, "page": PAGE });
            let mut answer = graphql(FIND, variables).await?;
            let request = answer.pointer_mut("/data/repository/pullRequest").map(Value::take).unwrap_or_default();
            let request: PullRequest =
                serde_json::from_value(request).map_err(|error| client.invalid_response(&error.to_string()))?;
            let comments = request.comments;
            let ours = comments.nodes.iter().find(|one| one.viewer_did_author && has_marker(&one.body));
            if ours.is_none() && comments.page_info.has_next_page {
                after = comments.page_info.end_cursor;
                continue;
            }
            let Some(body) = text(ours.map(|one| one.body.as_str())) else { return Ok(()) };
            let (query, id) = ours.map_or((CREATE, &request.id), |ours| (UPDATE, &ours.id));
            return graphql(query, json!({ "id": id, "body": body })).await.map(drop);
        }
        Err(client.invalid_response("too many comments to find the harness's previous one"))
    }

    async fn on_gitlab(&self, client: &Client<'_>, project: u64, text: BuildText<'_>) -> Result<(), SendError> {
        let url = |path: String| {
            let mut url = self.api.url.clone();
            url.set_path(&format!("{}/{path}", url.path().trim_end_matches('/')));
            url
        };
        let with_token = |request: RequestBuilder| request.header("PRIVATE-TOKEN", &self.token);
        let notes = format!("projects/{project}/merge_requests/{}/notes", self.number);
        let me: Author = fetch_json(client, with_token(client.get(url("user".to_owned())))).await?;
        for page in 1..=PAGES_MAX {
            let mut list = url(notes.clone());
            list.set_query(Some(&format!("sort=asc&order_by=created_at&per_page={PAGE}&page={page}")));
            let found: Vec<Note> = fetch_json(client, with_token(client.get(list))).await?;
            let ours = found.iter().find(|note| note.author.id == me.id && has_marker(&note.body));
            if ours.is_none() && found.len() >= PAGE {
                continue;
            }
            let Some(body) = text(ours.map(|note| note.body.as_str())) else { return Ok(()) };
            let body = json!({ "body": body }).to_string();
            let request = match ours {
                Some(ours) => client.put(url(format!("{notes}/{}", ours.id)), body),
                None => client.post(url(notes), body),
            };
            return client.send_request(with_token(request), 0).await.map(drop);
        }
        Err(client.invalid_response("too many comments to find the harness's previous one"))
    }
}

/// Builds the comment's new text for `run`. `how_often` describes its test's failure rate, and `before` is the current
/// text.
pub(crate) fn comment(run: &ReportedRun, how_often: Option<&str>, before: Option<&str>) -> String {
    let headline = Message::new(run, None).headline;
    let latest = truncate_escaped(&format!("{}: {headline}", run.id), RESULT_MAX, |c, out| {
        out.push(if c == '`' { '\'' } else { c })
    });
    // A run that is reported twice is listed once.
    let earlier = before.into_iter().flat_map(results).filter(|result| *result != latest).take(RESULTS_MAX - 1);
    let mut list = String::from("<details><summary>All results, newest first</summary>\n\n");
    for result in std::iter::once(latest.as_str()).chain(earlier) {
        let _ = writeln!(list, "- `{result}`");
    }
    list.push_str("\n</details>\n");
    let how_often = how_often.map_or_else(String::new, as_code_block);
    let bytes_left = COMMENT_BYTES_MAX - MARKER.len() - list.len() - how_often.len() - ESCAPES_BYTES;
    format!("{MARKER}\n\n{}\n{how_often}{list}", without_commands(&markdown(std::slice::from_ref(run), bytes_left)))
}

/// Indents lines by four spaces to make them a code block, in which nothing is formatted.
fn as_code_block(lines: &str) -> String {
    let mut out = String::from("All runs of this revision:\n\n");
    for line in lines.lines().take(LINES_MAX) {
        // GitLab ignores commands such as `/close` only in fenced code blocks, so no line here may start with one
        // either.
        let cut = if line.trim_start().starts_with('/') { "…" } else { "" };
        let _ = writeln!(out, "    {cut}{}", truncate_escaped(line, RESULT_MAX, |c, out| out.push(c)));
    }
    out.push('\n');
    out
}

/// Extracts the results that a comment lists. The report in it has no such lines, because its backticks are escaped.
fn results(comment: &str) -> impl Iterator<Item = &str> {
    let results = comment.lines().filter_map(|line| line.trim_end().strip_prefix("- `")?.strip_suffix('`'));
    results.filter(|result| !result.contains('`') && result.encode_utf16().count() <= RESULT_MAX)
}

/// Escapes each `/` that begins a line, so that GitLab does not execute guest output such as `/close` ("quick
/// actions").
fn without_commands(markdown: &str) -> String {
    let mut out = String::with_capacity(markdown.len() + ESCAPES_BYTES);
    for line in markdown.split_inclusive('\n') {
        match line.trim_start().strip_prefix('/') {
            Some(rest) => {
                out.push_str("&#47;");
                out.push_str(rest);
            }
            None => out.push_str(line),
        }
    }
    out
}

fn has_marker(comment: &str) -> bool {
    comment.starts_with(MARKER)
}

async fn fetch_json<T: DeserializeOwned>(client: &Client<'_>, request: RequestBuilder) -> Result<T, SendError> {
    parse_json(client, &client.send_request(request, ANSWER_BYTES_MAX).await?.bytes)
}

fn parse_json<T: DeserializeOwned>(client: &Client<'_>, answer: &[u8]) -> Result<T, SendError> {
    serde_json::from_slice(answer).map_err(|error| client.invalid_response(&error.to_string()))
}

#[derive(Deserialize)]
struct PullRequest {
    id: String,
    comments: Comments,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Comments {
    page_info: PageInfo,
    nodes: Vec<Comment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PageInfo {
    has_next_page: bool,
    end_cursor: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Comment {
    id: String,
    body: String,
    viewer_did_author: bool,
}

#[derive(Deserialize)]
struct Note {
    id: u64,
    body: String,
    author: Author,
}

#[derive(Deserialize)]
struct Author {
    id: u64,
}
