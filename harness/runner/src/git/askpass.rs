//! Gives git the token of a private repository.
//!
//! git starts this program (`GIT_ASKPASS`) for each user name or password prompt. The program forwards the prompt to
//! the harness that started git, which answers only for the token's own host. git also prompts for other hosts, such as
//! a proxy or the target of a redirect.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

/// The variable that tells the askpass program where the socket of the parent harness is.
pub(super) const SOCKET_ENV: &str = "HARNESS_ASKPASS";
/// Timeout for answering one prompt.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a prompt, and of an answer.
const BYTES_MAX: u64 = 16 * 1024;

/// Answers git's prompts until it is dropped.
#[derive(Debug)]
pub(super) struct Askpass {
    socket: Utf8PathBuf,
    server: JoinHandle<()>,
}

impl Askpass {
    /// Listens in `folder`, which must be private to this user. Must be called within a tokio runtime.
    pub(super) fn listen(folder: &Utf8Path, host: String, token: String) -> io::Result<Self> {
        let socket = folder.join("askpass");
        let listener = UnixListener::bind(&socket)?;
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // On an error, the askpass program gets an empty answer.
                let _ = tokio::time::timeout(PROMPT_TIMEOUT, answer_one(stream, &host, &token)).await;
            }
        });
        Ok(Self { socket, server })
    }

    pub(super) fn socket(&self) -> &Utf8Path {
        &self.socket
    }
}

impl Drop for Askpass {
    fn drop(&mut self) {
        self.server.abort();
        // If this fails, the socket is removed with its folder.
        let _ = std::fs::remove_file(&self.socket);
    }
}

async fn answer_one(mut stream: UnixStream, host: &str, token: &str) -> io::Result<()> {
    let mut question = String::new();
    (&mut stream).take(BYTES_MAX).read_to_string(&mut question).await?;
    if host_of(&question).is_some_and(|asked| asked.eq_ignore_ascii_case(host)) {
        // The user name that GitHub and GitLab accept with a token.
        let answer = if question.starts_with("Username") { "x-access-token" } else { token };
        stream.write_all(answer.as_bytes()).await?;
    } else {
        tracing::warn!(
            question = question.trim(),
            "ignored a git password prompt that is not for the repository's host"
        );
    }
    Ok(())
}

/// Extracts the host from `Password for 'https://user@host:port': `. Returns `None` unless the prompt is for an HTTPS
/// server.
fn host_of(question: &str) -> Option<&str> {
    let (_, url) = question.split_once('\'')?;
    host_of_url(url.rsplit_once('\'')?.0)
}

/// The host of an HTTPS URL, including the port unless it is the default.
pub(super) fn host_of_url(url: &str) -> Option<&str> {
    let host = url.strip_prefix("https://")?.split(['/', '?', '#']).next()?;
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    Some(host.strip_suffix(":443").unwrap_or(host)).filter(|host| !host.is_empty())
}

/// Answers the prompt that git passed to this program. Returns `None` if git did not start it.
#[must_use]
pub fn answer() -> Option<io::Result<String>> {
    let socket = std::env::var_os(SOCKET_ENV)?;
    let question = std::env::args().nth(1).unwrap_or_default();
    Some(ask(StdUnixStream::connect(socket), &question))
}

fn ask(stream: io::Result<StdUnixStream>, question: &str) -> io::Result<String> {
    let mut stream = stream?;
    stream.set_read_timeout(Some(PROMPT_TIMEOUT))?;
    stream.write_all(question.as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    stream.take(BYTES_MAX).read_to_string(&mut answer)?;
    if answer.is_empty() { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(answer) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_token_is_for_its_own_host_alone() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        let askpass = Askpass::listen(folder, "git.example:8443".to_owned(), "secret".to_owned()).unwrap();
        let socket = askpass.socket().to_owned();
        let asked = move |question: &str| {
            let (socket, question) = (socket.clone(), question.to_owned());
            async move { tokio::task::spawn_blocking(move || ask(StdUnixStream::connect(socket), &question)).await.unwrap() }
        };
        assert_eq!(asked("Username for 'https://git.example:8443': ").await.unwrap(), "x-access-token");
        for own in ["https://x-access-token@git.example:8443", "https://x@Git.Example:8443/a/b.git"] {
            assert_eq!(asked(&format!("Password for '{own}': ")).await.unwrap(), "secret", "{own}");
        }
        let others = [
            "https://evil.example",
            "https://git.example",
            "https://git.example:8443@evil.example",
            "https://evil.example/git.example:8443",
            "https://evil.example?@git.example:8443",
            "http://git.example:8443",
            "http://proxy:3128",
            "cert:///etc/key",
        ];
        for other in others {
            assert!(asked(&format!("Password for '{other}': ")).await.is_err(), "{other}");
        }
        assert!(asked("Enter passphrase for key 'x'").await.is_err());
        drop(askpass);
        assert!(asked("Password for 'https://git.example:8443': ").await.is_err());
    }
}
