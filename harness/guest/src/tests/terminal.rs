//! Dialogues with real shells on a pseudo-terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};

use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

use crate::answers::screen::Prompt;
use crate::{Terminal, TerminalError, quote};

const PASSWORD: &str = "it's s\u{e9}cret";

/// Prints what a boot does, and asks like login(1), with kernel messages inside its prompts.
const LOGIN: &str = r#"printf 'The highlighted entry will be executed automatically in 1s.\n'
    while :; do
        printf '\nnode log[    5.123456] eth1: link up\nin: '; read -r user
        stty -echo; printf 'Password: [    6.5] audit\n'; IFS= read -r typed; stty echo
        [ "$user:$typed" = "admin:$PASSWORD" ] && break
        printf '\nLogin incorrect\n'
    done
    printf 'Last login: never\n'; PS1='admin@node:~$ ' exec $SHELL -i"#;

/// A program on a pseudo-terminal, behind a socket as in QEMU.
struct Console {
    program: Child,
    output: Arc<Mutex<Vec<u8>>>,
    dir: tempfile::TempDir,
}

impl Console {
    /// The bytes of input at the positions in `lost` never arrive.
    fn start(script: &str, shell: &str, lost: &'static [usize]) -> (Self, Terminal<UnixStream>) {
        let (dir, pty) = (tempfile::tempdir().unwrap(), nix::pty::openpty(None, None).unwrap());
        let slave = || pty.slave.try_clone().unwrap();
        // A script's background job inherits an ignored SIGINT, with which the shell would ignore Ctrl-C.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", "setsid", "--ctty", "sh", "-c", script]);
        command.current_dir(dir.path()).env("HOME", dir.path());
        command.envs([("PASSWORD", PASSWORD), ("SHELL", shell), ("TERM", "xterm")]);
        let program = command.stdin(slave()).stdout(slave()).stderr(slave()).spawn().unwrap();
        let (near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
        let (mut master, output) = (File::from(pty.master), Arc::new(Mutex::new(Vec::new())));
        let (mut keyboard, typed, kept) = (master.try_clone().unwrap(), far.try_clone().unwrap(), Arc::clone(&output));
        std::thread::spawn(move || {
            let bytes = std::io::BufReader::new(typed).bytes().map_while(Result::ok).enumerate();
            bytes.filter(|(at, _)| !lost.contains(at)).try_for_each(|(_, byte)| keyboard.write_all(&[byte]))
        });
        std::thread::spawn(move || {
            let mut chunk = [0; 256];
            while let Ok(length @ 1..) = master.read(&mut chunk) {
                kept.lock().unwrap().extend(&chunk[..length]);
                let _ = far.write_all(&chunk[..length]);
            }
        });
        near.set_nonblocking(true).unwrap();
        (Self { program, output, dir }, Terminal::new(UnixStream::from_std(near).unwrap(), 1.0))
    }

    /// Runs a script that is longer than a terminal's line, and checks that it arrived unchanged and unseen.
    async fn assert_runs_a_script(&self, terminal: &mut Terminal<UnixStream>) {
        let secret = format!("{} \\n\t$x \"\u{e4}\" {PASSWORD}\n", "hidden ".repeat(1_000));
        terminal.run(&format!("printf %s {} >file\n", quote(&secret))).await.unwrap();
        assert_eq!(std::fs::read_to_string(self.dir.path().join("file")).unwrap(), secret);
        let shown = String::from_utf8_lossy(&self.output.lock().unwrap()).into_owned();
        assert!(!shown.contains("hidden") && !shown.contains("cret"), "{shown}");
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}

#[tokio::test]
async fn a_script_runs_after_a_login_and_no_secret_is_shown() {
    // bash switches bracketed paste on.
    for shell in ["sh", "bash --norc"] {
        let (mut console, mut terminal) = Console::start(LOGIN, shell, &[]);
        assert_eq!(terminal.wait_for_prompt().await.unwrap(), Prompt::Login);
        terminal.log_in("admin", Some(PASSWORD)).await.unwrap();
        console.assert_runs_a_script(&mut terminal).await;
        let failed = terminal.run("echo one; echo two >&2; exit 3").await.unwrap_err();
        assert_eq!(failed.to_string(), "the script failed: one; two");
        terminal.log_out().await.unwrap();
        console.program.wait().unwrap();
    }
}

#[tokio::test]
async fn a_raw_shell_without_a_prompt_is_recognised_by_its_banner() {
    let backdoor = "stty raw -echo; echo 'Spawning backdoor root shell...'; PS1= exec bash --norc /dev/tty 2>/dev/null";
    let (console, mut terminal) = Console::start(backdoor, "", &[]);
    assert_eq!(terminal.wait_for_prompt().await.unwrap(), Prompt::Shell);
    console.assert_runs_a_script(&mut terminal).await;
}

#[tokio::test]
async fn lost_characters_are_sent_again() {
    // A letter of the user's name, the receiver's first quote, and a byte of the script.
    let (console, mut terminal) = Console::start(LOGIN, "sh", &[1, 46, 2_000]);
    terminal.wait_for_prompt().await.unwrap();
    terminal.log_in("admin", Some(PASSWORD)).await.unwrap();
    console.assert_runs_a_script(&mut terminal).await;
}

#[tokio::test]
async fn nothing_secret_is_typed_while_the_terminal_echoes() {
    // The `-` of `stty -echo`.
    let (console, mut terminal) = Console::start("PS1='# ' exec sh -i", "", &[26]);
    terminal.wait_for_prompt().await.unwrap();
    console.assert_runs_a_script(&mut terminal).await;
    assert!(String::from_utf8_lossy(&console.output.lock().unwrap()).contains("&&stty echo"));
}

#[tokio::test]
async fn a_refused_login_says_what_is_missing() {
    let (_console, mut terminal) = Console::start(LOGIN, "sh", &[]);
    terminal.wait_for_prompt().await.unwrap();
    assert!(matches!(terminal.log_in("root", None).await, Err(TerminalError::NeedsPassword { .. })));
    assert!(matches!(terminal.log_in("admin", Some("wrong")).await, Err(TerminalError::Refused { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_output_does_not_wait_for_the_next_search() {
    let (near, mut far) = tokio::io::duplex(256);
    let mut terminal = Terminal::new(near, 1.0);
    let output = format!("{}node login: ", "[    1.000000] a line of the kernel\n".repeat(100));
    let write = async {
        let began = tokio::time::Instant::now();
        far.write_all(output.as_bytes()).await.unwrap();
        began.elapsed()
    };
    let (prompt, blocked_for) = tokio::join!(terminal.wait_for_prompt(), write);
    assert_eq!((prompt.unwrap(), blocked_for), (Prompt::Login, std::time::Duration::ZERO));
}
