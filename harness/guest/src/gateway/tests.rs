//! The gateway with the real agent, which runs in a thread, and with the harness's and OpenSSH's clients.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;

use agent::protocol::{CHUNK_BYTES, Decoder, Frame, Kind, Request, Terminal, encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::*;
use crate::{Guest, GuestError, KeyPair, SshEventSink, SshTarget, generate_ed25519};

const LIMIT: Duration = Duration::from_secs(120);

struct Bench {
    gateway: AgentGateway,
    target: SshTarget,
    identity: KeyPair,
    /// The guest's end of the port.
    port: StdUnixStream,
}

impl Bench {
    async fn without_agent() -> Self {
        let (ours, port) = StdUnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let [host, identity] = ["host", "identity"].map(|name| generate_ed25519(name).unwrap());
        let ours = UnixStream::from_std(ours).unwrap();
        let gateway =
            AgentGateway::start(ours, host.private().unwrap(), identity.public().unwrap(), 4.0).await.unwrap();
        let target = SshTarget {
            node: "server-1".to_owned(),
            addr: (Ipv4Addr::LOCALHOST, gateway.port()).into(),
            user: "root".to_owned(),
            host_key: host.public().unwrap(),
            identity: Arc::new(identity.private().unwrap()),
            slowdown: 4.0,
            events: SshEventSink::none(),
        };
        Self { gateway, target, identity, port }
    }

    async fn new() -> Self {
        let bench = Self::without_agent().await;
        bench.start_agent(Vec::new());
        bench
    }

    /// Starts an agent that reads `first` before its port.
    fn start_agent(&self, first: Vec<u8>) {
        let (input, output) = (self.port.try_clone().unwrap(), self.port.try_clone().unwrap());
        std::thread::spawn(move || agent::serve(std::io::Read::chain(&first[..], input), output, || false));
    }

    async fn guest(&self) -> Guest {
        Guest::connect(self.target.clone(), LIMIT).await.unwrap()
    }

    /// Runs a script in which `ssh`, `scp` and `sftp` know the guest as `node`, and returns its output.
    async fn with_openssh(&self, folder: &std::path::Path, script: &str) -> String {
        fs::write(folder.join("key"), &self.identity.private_openssh).unwrap();
        fs::set_permissions(folder.join("key"), fs::Permissions::from_mode(0o600)).unwrap();
        let config = format!(
            "Host node\nHostName 127.0.0.1\nPort {}\nUser root\nIdentityFile {}/key\nIdentityAgent none\n\
             StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n",
            self.gateway.port(),
            folder.display()
        );
        fs::write(folder.join("config"), config).unwrap();
        let aliases = ["ssh", "scp", "sftp"].map(|name| format!("{name}() {{ command {name} -F config \"$@\"; }}\n"));
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-ec", &(aliases.concat() + script)]).current_dir(folder).kill_on_drop(true);
        let output = timeout(LIMIT, shell.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[tokio::test]
async fn commands_have_their_outputs_status_and_signal() {
    let bench = Bench::new().await;
    let guest = bench.guest().await;
    let output = guest.exec("echo out; echo err >&2; exit 3", LIMIT).await.unwrap();
    assert_eq!((output.text(), output.stderr.text(), output.status), ("out\n".into(), "err\n".into(), Some(3)));
    assert_eq!(guest.exec("kill -KILL $$", LIMIT).await.unwrap().describe_exit(), "was killed by signal KILL");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file").display().to_string();
    let content: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
    guest.write_file(&path, 0o600, &content, LIMIT).await.unwrap();
    assert!(guest.read_file(&path, LIMIT).await.unwrap() == content);
}

#[tokio::test]
async fn only_the_labs_key_logs_in() {
    let bench = Bench::new().await;
    let identity = Arc::new(generate_ed25519("other").unwrap().private().unwrap());
    let others =
        [SshTarget { identity, ..bench.target.clone() }, SshTarget { user: "a".into(), ..bench.target.clone() }];
    for target in others {
        assert!(matches!(Guest::connect(target, LIMIT).await, Err(GuestError::AuthRefused { .. })));
    }
}

#[tokio::test]
async fn connections_are_made_and_accepted_in_the_guest() {
    let bench = Bench::new().await;
    let guest = bench.guest().await;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut client = guest.direct_tcpip("localhost", port).await.unwrap();
    let (mut served, mut answer) = (listener.accept().await.unwrap().0, String::new());
    client.write_all(b"question").await.unwrap();
    client.shutdown().await.unwrap();
    served.read_to_string(&mut answer).await.unwrap();
    served.write_all(b", answer").await.unwrap();
    drop((served, listener));
    client.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "question, answer");
    assert!(guest.direct_tcpip("127.0.0.1", port).await.err().unwrap().is_tcp_refusal());

    let ((accepted, mut connections), (states, mut state)) = (mpsc::channel::<crate::GuestStream>(1), mpsc::channel(8));
    let check = async {
        let opened: Result<(), GuestError> = state.recv().await.unwrap();
        opened.unwrap();
        let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        connections.recv().await.unwrap().write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    };
    tokio::select! {
        never = guest.listen(port, accepted, |now| states.try_send(now).unwrap()) => match never {},
        checked = timeout(LIMIT, check) => checked.unwrap(),
    }
}

#[tokio::test]
async fn openssh_gets_a_terminal_and_copies_files() {
    let (bench, folder) = (Bench::new().await, tempfile::tempdir().unwrap());
    let script = r#"
        TERM=vt100 ssh -tt node 'test -t 0 && : </dev/tty && echo $TERM' </dev/null
        echo 'echo login; exit 5' | ssh -T node || echo $?
        mkdir -p tree/deep; seq 100000 >tree/deep/file; chmod 640 tree/deep/file; touch -d @1000000000 tree/deep/file
        scp -s -rp tree "node:$PWD/there"; scp -s -rp "node:$PWD/there" back; diff -r tree back
        stat -c '%a %Y' back/deep/file
        printf '%s\n' "cd $PWD" 'rename there moved' 'symlink moved link' 'rm moved/deep/file' 'rmdir moved/deep' |
            sftp -b - node >/dev/null
        readlink link; ls moved
        ! scp -s "node:$PWD/missing" . 2>/dev/null
    "#;
    let output = bench.with_openssh(folder.path(), script).await;
    assert!(output.starts_with("vt100\r\n") && output.ends_with("login\n5\n640 1000000000\nmoved\n"), "{output}");
}

#[tokio::test]
async fn a_terminal_delivers_all_output_to_a_slow_reader_and_ends_despite_a_process_left_behind() {
    let (bench, report) = (Bench::new().await, tempfile::NamedTempFile::new().unwrap());
    let (test, path) = (std::process::id(), report.path().display());
    // It fills the window and the terminal's buffer, and says how much that was.
    let command = format!(
        "(trap '' HUP; exec tail --pid={test} -f /dev/null) & LC_ALL=C timeout --foreground -s INT 1 dd if=/dev/zero 2>{path}"
    );
    let terminal = Some(Terminal { name: "vt100".to_owned(), columns: 80, rows: 24 });
    bench.gateway.answers().await;
    let (_input, mut output) = bench.gateway.link.open(&Request::Run { command: command.into(), terminal }).await;
    // Longer than the command runs and its terminal stays open.
    sleep(Duration::from_secs(4)).await;
    let mut received = 0;
    loop {
        match timeout(LIMIT, output.next()).await.unwrap() {
            Frame { kind: Kind::Close, .. } => break,
            Frame { kind: Kind::Data, payload, .. } => received += payload.len(),
            _ => {}
        }
    }
    let report = fs::read_to_string(report.path()).unwrap();
    let written: usize = report.lines().last().unwrap().split(' ').next().unwrap().parse().unwrap();
    assert!(received >= written, "received {received} bytes: {report}");
}

#[tokio::test]
async fn other_users_cannot_take_all_connections() {
    let Bench { gateway, target, .. } = Bench::new().await;
    let config = server::Config { keys: vec![(*target.identity).clone()], ..server::Config::default() };
    let authorized = target.identity.public_key().clone();
    let server = Arc::new(Server { link: gateway.link, config: Arc::new(config), authorized, slowdown: 4.0 });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    // Another address stands for another user.
    tokio::spawn(server.accept(listener, |client, _| client.ip() == Ipv4Addr::LOCALHOST));
    let greeted = async |from: [u8; 4]| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((from, 0).into()).unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        timeout(LIMIT, stream.read_u8()).await.unwrap().ok().map(|_| stream)
    };
    let mut held = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        held.extend(greeted([127, 0, 0, 2]).await);
    }
    assert_eq!(held.len(), CONNECTIONS_MAX - RESERVED);
    assert!(greeted([127, 0, 0, 1]).await.is_some());
}

#[tokio::test]
async fn output_flows_while_a_command_does_not_read_its_input() {
    let (bench, folder) = (Bench::new().await, tempfile::tempdir().unwrap());
    let script =
        "head -c 6000000 /dev/zero | ssh node 'head -c 6000000 /dev/zero; wc -c >&2' 2>count | wc -c; cat count";
    assert_eq!(bench.with_openssh(folder.path(), script).await, "6000000\n6000000\n");
}

#[tokio::test]
async fn there_is_no_banner_without_an_agent_and_a_reset_loses_the_connection() {
    let bench = Bench::without_agent().await;
    let silent = Guest::connect_once(bench.target.clone(), Duration::from_millis(300)).await;
    assert!(matches!(silent, Err(GuestError::Unreachable { .. })));
    // What an earlier boot has left in the port.
    let folder = tempfile::tempdir().unwrap();
    let stale = encode(Kind::Open, 1, format!("run\0touch {}/ran", folder.path().display()).as_bytes());
    bench.start_agent([&stale[..], &stale[..9]].concat());
    let guest = bench.guest().await;
    let mut stream = guest.stream("echo begun; while echo; do sleep 0.1; done").await.unwrap();
    stream.next().await.unwrap();
    bench.gateway.reset();
    let mut last = None;
    while let Some(item) = stream.next().await {
        last = Some(item);
    }
    assert!(matches!(last, Some(crate::StreamItem::End(crate::StreamEnd::Lost { .. }))), "{last:?}");
    assert_eq!(guest.exec_ok(&format!("ls {}", folder.path().display()), LIMIT).await.unwrap().text(), "");
}

#[tokio::test]
async fn an_agent_that_ignores_the_window_is_cut_off() {
    let bench = Bench::without_agent().await;
    let mut port = bench.port.try_clone().unwrap();
    std::thread::spawn(move || {
        let (mut decoder, mut chunk) = (Decoder::new(CHUNK_BYTES), [0; 4096]);
        while let Ok(length @ 1..) = port.read(&mut chunk) {
            for frame in decoder.push(&chunk[..length]) {
                let _ = port.write_all(&match frame.kind {
                    Kind::Open => encode(Kind::Data, frame.stream, &[0; CHUNK_BYTES]).repeat(100),
                    _ => encode(Kind::Pong, 1, b""),
                });
            }
        }
    });
    let link = &bench.gateway.link;
    link.answers().await;
    let gone = link.until_reset();
    let _unread = link.open(&Request::Sftp).await;
    timeout(LIMIT, gone.cancelled()).await.unwrap();
}
