//! Runs the `git` program to read the state of a work tree, to fetch a repository, and to create work trees from it.
//!
//! git runs without prompts, without locks that could disturb another git, and without hooks.

mod askpass;

use std::io::Read as _;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, Sink, Supervisor};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;

pub use askpass::answer;
use askpass::{Askpass, host_of_url};

use crate::secrets;

/// Limit on the output of git; more is an error.
pub const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// Timeout for fetching a repository.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for creating a work tree, and for other short git commands.
const WORK_TREE_TIMEOUT: Duration = Duration::from_secs(120);

/// The variable that holds the token for a private repository.
const TOKEN_ENV: &str = "HARNESS_GIT_TOKEN";
/// How many redirects of a repository are followed.
const REDIRECTS_MAX: usize = 3;
/// Maximum number of bytes read from git's HTTP trace.
const TRACE_BYTES_MAX: u64 = 256 * 1024;

/// Runs git in a folder.
///
/// # Errors
/// Returns the last line of git's standard error if git fails. Also fails if git cannot be started, times out or prints
/// too much.
pub async fn git(
    supervisor: &Supervisor,
    folder: &Utf8Path,
    args: &[&str],
    env: &[(&str, &str)],
    limit: Duration,
) -> Result<String, String> {
    // git sets these for hooks and aliases. If one of those started the harness, they point to its repository rather
    // than the one in `folder`. See `--local-env-vars` in git-rev-parse(1).
    let foreign = [
        "GIT_DIR",
        "GIT_WORK_TREE",
        "GIT_INDEX_FILE",
        "GIT_COMMON_DIR",
        "GIT_OBJECT_DIRECTORY",
        "GIT_ALTERNATE_OBJECT_DIRECTORIES",
        "GIT_CONFIG",
        "GIT_CONFIG_PARAMETERS",
        "GIT_CONFIG_COUNT",
        "GIT_PREFIX",
        "GIT_SHALLOW_FILE",
        "GIT_GRAFT_FILE",
        "GIT_NAMESPACE",
    ];
    let without = foreign.iter().flat_map(|name| ["-u", name]);
    let git = ["git", "-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false"];
    let mut spec = CommandSpec::new("git", "env").args(without.chain(git).chain(args.iter().copied()));
    spec.stdout = Sink::Tail { bytes: OUTPUT_BYTES_MAX };
    spec.cwd = Some(folder.to_owned());
    let quiet = [("GIT_TERMINAL_PROMPT", "0"), ("GIT_OPTIONAL_LOCKS", "0"), ("LC_ALL", "C")];
    spec.env = quiet.iter().chain(env).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let process = supervisor.spawn(spec).await.map_err(|error| error.to_string())?;
    let exit = tokio::time::timeout(limit, process.exited()).await;
    let exit = exit.map_err(|_| format!("git timed out after {} s", limit.as_secs()))?;
    let text = process.stdout_tail();
    if !exit.success() {
        let stderr = process.stderr_tail();
        return Err(stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("git failed").to_owned());
    }
    if text.len() >= OUTPUT_BYTES_MAX { Err("git's output is too long".to_owned()) } else { Ok(text) }
}

/// Where a repository is fetched from: `https://…`, `ssh://…` or `user@host:path`, without a password in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepoUrl(String);

impl std::str::FromStr for RepoUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let plain = text.chars().all(|c| c.is_ascii_graphic());
        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("ssh://"));
        let (place, is_scp) = match (rest, text.split_once(':')) {
            (Some(rest), _) => (rest, false),
            // scp syntax: git treats the part before the colon as the host.
            (None, Some((host, path))) if !path.starts_with('/') && !path.starts_with(':') && host.contains('@') => {
                (host, true)
            }
            _ => return Err("expected https://HOST/PATH, ssh://HOST/PATH or USER@HOST:PATH"),
        };
        // ssh would parse a name that starts with a dash as an option.
        let host = place.split('/').next().unwrap_or_default();
        let (user, host) = host.rsplit_once('@').map_or((None, host), |(user, host)| (Some(user), host));
        if !plain || host.is_empty() || host.starts_with('-') || text.starts_with('-') {
            return Err("expected https://HOST/PATH, ssh://HOST/PATH or USER@HOST:PATH");
        }
        if user.is_some_and(|user| user.contains(':') || (!is_scp && text.starts_with("https://"))) {
            return Err("the URL must not contain credentials; set HARNESS_GIT_TOKEN instead");
        }
        Ok(Self(text.to_owned()))
    }
}

/// A branch, a tag or a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefName(String);

impl std::str::FromStr for RefName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Neither an option nor a refspec: git-check-ref-format(1).
        let fine = |c: char| c.is_alphanumeric() || "._/-#@=".contains(c);
        let ok = !text.is_empty() && text.chars().all(fine) && !text.starts_with(['-', '/']) && !text.contains("..");
        if ok { Ok(Self(text.to_owned())) } else { Err("expected a branch, tag or commit, such as `main`") }
    }
}

/// One commit of a repository, from which each attempt gets its own work tree.
#[derive(Debug, Clone)]
pub struct Checkout {
    supervisor: Supervisor,
    /// The repository, without a work tree.
    repository: Utf8PathBuf,
    commit: String,
}

impl Checkout {
    /// Fetches one commit into a new repository in `folder`. The socket through which git asks for the token is created
    /// in `sockets`.
    ///
    /// # Errors
    /// Fails with the last line of git's error output, or if the token could not be offered to git.
    pub async fn fetch(
        supervisor: &Supervisor,
        (folder, sockets): (&Utf8Path, &Utf8Path),
        (url, reference): (&RepoUrl, &RefName),
    ) -> Result<Self, CommandError> {
        let token = secrets::variable(TOKEN_ENV).filter(|token| !token.is_empty());
        let listening = host_of_url(&url.0).zip(token).map(|(host, token)| {
            let this_program =
                Utf8PathBuf::try_from(std::env::current_exe()?).map_err(|error| error.into_io_error())?;
            Ok((Askpass::listen(sockets, host.to_owned(), token)?, this_program))
        });
        let listening = listening.transpose().map_err(|error: std::io::Error| {
            CommandError::new(Blame::Environment, "failed to set up token authentication for git", &error)
        })?;
        let mut env = vec![("GIT_ALLOW_PROTOCOL", "https:ssh"), ("GIT_SSH_COMMAND", "ssh -o BatchMode=yes")];
        if let Some((askpass, this_program)) = &listening {
            env.extend([("GIT_ASKPASS", this_program.as_str()), (askpass::SOCKET_ENV, askpass.socket().as_str())]);
        }
        let what = (url.0.as_str(), reference.0.as_str());
        Self::fetch_from(supervisor, folder, what, &env).await.map_err(|why| fetch_error(what, why))
    }

    async fn fetch_from(
        supervisor: &Supervisor,
        folder: &Utf8Path,
        (url, reference): (&str, &str),
        env: &[(&str, &str)],
    ) -> Result<Self, String> {
        let repository = folder.join("repository");
        let run = |at: Utf8PathBuf, args: Vec<&'static str>| async move {
            git(supervisor, &at, &args, &[], WORK_TREE_TIMEOUT).await
        };
        // No template, since it could contain hooks.
        run(folder.to_owned(), vec!["init", "--quiet", "--bare", "--template=", "repository"]).await?;
        // git asks the user's credential helpers first, and stores working passwords in them. They must not get the
        // harness's token.
        let has_token = env.iter().any(|(name, _)| *name == askpass::SOCKET_ENV);
        let stored: &[&str] = if has_token { &["-c", "credential.helper="] } else { &[] };
        let mut url = url.to_owned();
        let mut redirects = 0;
        loop {
            let what = ["--no-tags", "--depth=1", "--no-recurse-submodules", "--", url.as_str(), reference];
            let fetch = [stored, &NO_REDIRECTS, &["fetch", "--quiet"], &what].concat();
            let Err(why) = git(supervisor, &repository, &fetch, env, FETCH_TIMEOUT).await else { break };
            match find_redirect(supervisor, folder, &url, env).await {
                Some(there) if redirects < REDIRECTS_MAX && is_same_host(&url, &there) => url = there,
                Some(there) => {
                    return Err(format!(
                        "{why}: the server redirects to {there}, which is not followed; use that URL directly"
                    ));
                }
                None => return Err(why),
            }
            redirects += 1;
        }
        let commit = run(repository.clone(), vec!["rev-parse", "--verify", "FETCH_HEAD^{commit}"]).await?;
        Ok(Self { supervisor: supervisor.clone(), repository, commit: commit.trim().to_owned() })
    }

    /// Creates a new work tree next to the repository.
    pub async fn work_tree(&self, name: &str) -> Result<Utf8PathBuf, String> {
        let path = self.repository.with_file_name(format!("work-{name}"));
        let add = ["worktree", "add", "--quiet", "--force", "--detach", path.as_str(), self.commit.as_str()];
        git(&self.supervisor, &self.repository, &add, &[], WORK_TREE_TIMEOUT).await?;
        Ok(path)
    }
}

/// The error for a commit that cannot be fetched. `why` is git's message.
fn fetch_error((url, reference): (&str, &str), why: String) -> CommandError {
    // A server only reports this to clients that may read the repository.
    let is_unknown = ["couldn't find remote ref", "not our ref"].iter().any(|phrase| why.contains(phrase));
    let (blame, hint) = if is_unknown {
        (Blame::Configuration, "--ref takes a branch, a tag or a full 40-digit commit hash")
    } else {
        (Blame::Environment, "for a private repository, set HARNESS_GIT_TOKEN or add a key to ssh-agent")
    };
    CommandError {
        blame,
        chain: vec![format!("failed to fetch {reference} from {url}"), why],
        hint: Some(hint.to_owned()),
    }
}

/// Turns off redirects: git would follow one to any host, and treat what it finds there as the requested repository.
const NO_REDIRECTS: [&str; 2] = ["-c", "http.followRedirects=false"];

/// Returns the URL that a server redirects to, as it does for a repository that was renamed or named without `.git`.
/// The request carries no token, since git writes the whole exchange to a trace file.
async fn find_redirect(supervisor: &Supervisor, folder: &Utf8Path, url: &str, env: &[(&str, &str)]) -> Option<String> {
    let trace = folder.join("exchange");
    let anonymous = [("GIT_ASKPASS", ""), ("GIT_TRACE_CURL", trace.as_str()), ("GIT_TRACE_CURL_NO_DATA", "1")];
    let env: Vec<_> = env.iter().copied().filter(|(name, _)| *name != askpass::SOCKET_ENV).chain(anonymous).collect();
    let ask = [&["-c", "credential.helper="][..], &NO_REDIRECTS, &["ls-remote", "--quiet", "--", url, "HEAD"]].concat();
    // This request fails as the fetch did. Only the redirect in its trace matters.
    let _ = git(supervisor, folder, &ask, &env, WORK_TREE_TIMEOUT).await;
    let read = move || {
        let mut exchange = String::new();
        let read =
            std::fs::File::open(&trace).and_then(|file| file.take(TRACE_BYTES_MAX).read_to_string(&mut exchange));
        let _ = std::fs::remove_file(&trace);
        read.map(|_| exchange)
    };
    location(&blocking(read).await.ok()?, url)
}

/// Extracts the repository URL from the last redirect in a trace.
fn location(exchange: &str, url: &str) -> Option<String> {
    let headers = exchange.lines().filter_map(|line| line.split_once("<= Recv header: ")?.1.split_once(':'));
    let (_, to) = headers.rev().find(|(name, _)| name.eq_ignore_ascii_case("location"))?;
    let to = to.trim().strip_suffix("/info/refs?service=git-upload-pack")?;
    let host_ends = url.find("://").and_then(|at| Some(at + 3 + url[at + 3..].find('/')?));
    let is_path = to.starts_with('/') && !to.starts_with("//");
    Some(if is_path { format!("{}{to}", &url[..host_ends?]) } else { to.to_owned() })
}

fn is_same_host(one: &str, other: &str) -> bool {
    host_of_url(one).zip(host_of_url(other)).is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_and_ssh_urls_without_secrets_are_accepted() {
        for good in ["https://github.com/a/b", "ssh://git@host/a", "git@github.com:a/b.git", "https://host:8443/a"] {
            assert!(good.parse::<RepoUrl>().is_ok(), "{good}");
        }
        let bad = [
            "file:///etc",
            "/etc",
            "http://host/a",
            "git://host/a",
            "ext::sh -c id",
            "https://u:secret@host/a",
            "https://token@host/a",
            "ssh://-oProxyCommand=id/a",
            "-uid@host:a",
            "https:///a",
            "host:a",
            "a b@c:d",
            "",
        ];
        for bad in bad {
            assert!(bad.parse::<RepoUrl>().is_err(), "{bad}");
        }
        for good in ["main", "v1.2", "feature/a-b", "0123abc"] {
            assert!(good.parse::<RefName>().is_ok(), "{good}");
        }
        for bad in ["", "-x", "a:b", "+a", "a b", "a..b", "/a", "a^{tree}"] {
            assert!(bad.parse::<RefName>().is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_commit_is_fetched_and_has_work_trees() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        let supervisor = Supervisor::new().unwrap();
        let at = folder.join("theirs");
        std::fs::create_dir(&at).unwrap();
        std::fs::write(at.join("a"), "1").unwrap();
        let theirs = async |args: &[&str]| {
            let named = [&["-c", "user.name=a", "-c", "user.email=a@b"], args].concat();
            git(&supervisor, &at, &named, &[], WORK_TREE_TIMEOUT).await.unwrap()
        };
        theirs(&["init", "--quiet", "--initial-branch=trunk"]).await;
        theirs(&["add", "."]).await;
        theirs(&["commit", "--quiet", "-m", "first"]).await;
        let checkout = Checkout::fetch_from(&supervisor, folder, (at.as_str(), "trunk"), &[]).await.unwrap();
        let trees = [checkout.work_tree("1").await.unwrap(), checkout.work_tree("2").await.unwrap()];
        for tree in &trees {
            assert_eq!(std::fs::read_to_string(tree.join("a")).unwrap(), "1");
        }
        let gone = folder.join("gone");
        for (from, reference, blame) in [
            (&at, "nosuch", Blame::Configuration),
            (&at, &checkout.commit[..7], Blame::Configuration),
            (&at, "0123456789012345678901234567890123456789", Blame::Configuration),
            (&gone, "trunk", Blame::Environment),
        ] {
            let what = (from.as_str(), reference);
            let why = Checkout::fetch_from(&supervisor, &trees[0], what, &[]).await.unwrap_err();
            assert_eq!(fetch_error(what, why.clone()).blame, blame, "{why}");
        }
    }
}
