//! Parses the command line into settings: `k3s server|agent|kubectl|etcd-snapshot|token|certificate|--version`.

#[cfg(test)]
mod planned;
mod subcommands;

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::address_families::{self, Cidr};
use crate::config_file;
use crate::ctr::{self, CtrCommand};
use crate::flags::{self, FlagError, Values};
use crate::host;
use crate::http_client::Endpoint;
use crate::join_tokens::TokenCommand;
use crate::kubelet_flags;
use crate::layout::Layout;
use crate::timing::Timing;
use crate::upstream::Upstream;
use crate::version::version;

#[derive(Debug)]
pub(crate) enum Command {
    Server(Box<Settings>),
    Agent(Box<Settings>),
    Kubectl(Vec<String>),
    /// `ctr images`
    Ctr(CtrCommand, Local),
    Snapshot(SnapshotCommand, Local),
    Token(TokenCommand, Local),
    /// `certificate rotate`, with the services that `--service` names.
    Rotate(Vec<String>, Local),
    Version,
    Help,
}

/// A `k3s etcd-snapshot` subcommand.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotCommand {
    /// Saves a snapshot with this name prefix.
    Save(String),
    List,
    Delete(Vec<String>),
}

/// The paths needed by commands that work on an existing server's files.
#[derive(Debug, Clone)]
pub(crate) struct Local {
    pub(crate) layout: Layout,
    pub(crate) snapshots: PathBuf,
}

#[derive(Debug)]
pub(crate) struct Reset {
    /// The snapshot to restore the datastore from.
    pub(crate) snapshot: Option<PathBuf>,
}

/// A command line or configuration that cannot be used; exit status 1 as with k3s.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    #[error(transparent)]
    Flag(#[from] FlagError),
    #[error("No help topic for '{0}'")]
    UnknownCommand(String),
    #[error(transparent)]
    Config(#[from] config_file::ConfigError),
    #[error("open {path}: {source}")]
    Open { path: String, source: std::io::Error },
    #[error("invalid value \"{value}\" for --{flag}")]
    Value { flag: &'static str, value: String },
    #[error("{0}")]
    Timing(&'static str),
    #[error("{0}")]
    Families(String),
    #[error("invalid flag use; --cluster-reset required with --cluster-reset-restore-path")]
    RestoreWithoutReset,
    #[error("{} does not exist, please pass --token to complete the restoration", .0.display())]
    RestoreWithoutToken(PathBuf),
    #[error("cannot perform cluster-reset while server URL is set - remove server from configuration before resetting")]
    ResetAndJoin,
    #[error("invalid flag use; --server is required with --disable-etcd")]
    NoEtcdToJoin,
    #[error("Cannot use two forms of the same flag: {0}")]
    TwoForms(&'static str),
    #[error("no snapshots given for removal")]
    NoSnapshots,
    #[error("unsupported datastore endpoint: the stand-in expects a single etcd URL like http://HOST:PORT")]
    Datastore,
    #[error("the stand-in does not support --disable-apiserver with upstream Kubernetes")]
    UpstreamWithoutApi,
    #[error("kubelet exited: {0}")]
    Kubelet(String),
    #[error("failed to detect the node address: set --node-ip")]
    NoAddress,
    #[error("failed to detect the node name: set --node-name")]
    NoName,
}

/// Everything `server` and `agent` need to know.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) layout: Layout,
    pub(crate) token: Option<String>,
    pub(crate) server_url: Option<String>,
    pub(crate) cluster_init: bool,
    /// An external etcd that stores the cluster's objects. The servers then run no embedded etcd.
    pub(crate) datastore: Option<Endpoint>,
    /// Whether a server runs an embedded etcd, unless the datastore is external.
    pub(crate) etcd: bool,
    /// Whether a server has an API, controllers and a scheduler.
    pub(crate) control_plane: bool,
    pub(crate) reset: Option<Reset>,
    pub(crate) node_name: String,
    /// The node's addresses, at least one. Its etcd and its API use the first.
    pub(crate) node_ips: Vec<IpAddr>,
    pub(crate) node_ip: IpAddr,
    pub(crate) advertise: IpAddr,
    pub(crate) bind: Option<IpAddr>,
    pub(crate) https_port: u16,
    /// The port through which nodes join. It also serves the API, unless that has a separate port.
    pub(crate) supervisor_port: u16,
    /// The address and port of the API, if it has a separate port.
    pub(crate) own_api: Option<SocketAddr>,
    pub(crate) flannel_iface: Option<String>,
    pub(crate) tls_sans: Vec<String>,
    pub(crate) node_labels: Vec<(String, String)>,
    /// The node's `spec.taints` at registration.
    pub(crate) node_taints: Vec<serde_json::Value>,
    pub(crate) cluster_cidrs: Vec<Cidr>,
    pub(crate) service_cidrs: Vec<Cidr>,
    pub(crate) kubeconfig: PathBuf,
    pub(crate) kubeconfig_mode: u32,
    /// 127.0.0.1 or ::1, except in tests that run several nodes on one host.
    pub(crate) loopback: IpAddr,
    pub(crate) keep_host: bool,
    pub(crate) cloud_controller: bool,
    pub(crate) args: Vec<String>,
    pub(crate) timing: Timing,
    pub(crate) without_effect: Vec<String>,
    /// `None` if the stand-in's own API and kubelet are used.
    pub(crate) upstream: Option<Upstream>,
}

impl Settings {
    pub(crate) fn has_ipv6(&self) -> bool {
        self.node_ips.iter().any(IpAddr::is_ipv6)
    }
}

/// The text of `k3s --help`.
pub(crate) fn help() -> String {
    format!(
        "NAME:\n   k3s - stand-in for k3s during cluster formation ({version})\n\nUSAGE:\n   k3s [global options] command [command options]\n\n\
         COMMANDS:\n   server         Run management server\n   agent          Run node agent\n   kubectl        get, apply, delete, wait\n   ctr            images import, ls\n   \
         etcd-snapshot  save, ls, delete; --dir, --etcd-snapshot-dir\n   token          create, list, delete, rotate\n   certificate    rotate\n\n\
         GLOBAL OPTIONS:\n   --help, -h     show help\n   --version, -v  print the version\n",
        version = version()
    )
}

/// Reads the command line (without the program's name).
pub(crate) fn parse(args: &[String]) -> Result<Command, CliError> {
    let Some((command, rest)) = args.split_first() else {
        return Ok(Command::Help);
    };
    match command.as_str() {
        "--version" | "-v" => Ok(Command::Version),
        "help" | "--help" | "-h" => Ok(Command::Help),
        "server" | "agent" | "etcd-snapshot" | "token" | "certificate"
            if rest.iter().any(|a| a == "--help" || a == "-h") =>
        {
            Ok(Command::Help)
        }
        "server" => Ok(Command::Server(Box::new(settings(rest, true)?))),
        "agent" => Ok(Command::Agent(Box::new(settings(rest, false)?))),
        "kubectl" => Ok(Command::Kubectl(rest.to_vec())),
        // Parse as a server, whose configuration has flags that an agent's lacks.
        "ctr" => Ok(Command::Ctr(ctr::parse(rest)?, local(&read(&[], true)?)?)),
        "etcd-snapshot" => subcommands::snapshot(rest),
        "token" => subcommands::token(rest),
        "certificate" => match rest.split_first() {
            Some((verb, rest)) if verb == "rotate" => subcommands::rotate(rest),
            Some((verb, _)) => Err(CliError::UnknownCommand(verb.clone())),
            None => Ok(Command::Help),
        },
        other => match other.strip_prefix('-') {
            Some(flag) => Err(FlagError::Undefined(flag.trim_start_matches('-').to_owned()).into()),
            None => Err(CliError::UnknownCommand(other.to_owned())),
        },
    }
}

fn layout(values: &Values) -> Layout {
    Layout { data: PathBuf::from(values.last("data-dir").unwrap_or("/var/lib/rancher/k3s")), etc: etc_dir(values) }
}

fn etc_dir(values: &Values) -> PathBuf {
    PathBuf::from(values.last("standin-etc-dir").unwrap_or("/etc/rancher"))
}

fn local(values: &Values) -> Result<Local, CliError> {
    let layout = layout(values);
    let snapshots = values.last("etcd-snapshot-dir").map_or_else(|| layout.server("db/snapshots"), PathBuf::from);
    Ok(Local { snapshots, layout })
}

fn reset(values: &Values) -> Result<Option<Reset>, CliError> {
    let snapshot = values.last("cluster-reset-restore-path").map(PathBuf::from);
    let token = layout(values).server("token");
    if snapshot.is_some() && values.is_set("cluster-reset") && values.last("token").is_none() && !token.exists() {
        return Err(CliError::RestoreWithoutToken(token));
    }
    match (values.is_set("cluster-reset"), values.last("server")) {
        (false, _) if snapshot.is_some() => Err(CliError::RestoreWithoutReset),
        (false, _) => Ok(None),
        (true, Some(_)) => Err(CliError::ResetAndJoin),
        (true, None) => Ok(Some(Reset { snapshot })),
    }
}

fn settings(args: &[String], server: bool) -> Result<Settings, CliError> {
    let args = with_files(args, server)?;
    build(&flags::parse(&args, server, env)?, &args, server)
}

/// The flags of the configuration file and of the command line.
fn read(args: &[String], server: bool) -> Result<Values, CliError> {
    Ok(flags::parse(&with_files(args, server)?, server, env)?)
}

fn env(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// The arguments, after those that the configuration files stand for.
fn with_files(args: &[String], server: bool) -> Result<Vec<String>, CliError> {
    let given = flags::parse(args, server, env)?;
    let config = given.last("config").map_or_else(|| etc_dir(&given).join("k3s/config.yaml"), PathBuf::from);
    let drop_ins = config_file::drop_ins(&config);
    let main = (config.exists() || given.last("config").is_some()).then_some(config);
    let read = |path: PathBuf| {
        fs::read_to_string(&path).map_err(|source| CliError::Open { path: path.display().to_string(), source })
    };
    let texts: Vec<String> = main.into_iter().chain(drop_ins).map(read).collect::<Result<_, _>>()?;
    // Only a server skips unknown keys.
    let in_files = config_file::to_args(&texts, |key| server && flags::find(key, true).is_none())?;
    Ok([&in_files, args].concat())
}

fn datastore(endpoint: &str) -> Result<Endpoint, CliError> {
    Endpoint::of_url(endpoint, "http://", 2379).map_err(|_| CliError::Datastore)
}

fn parse_flag<T: std::str::FromStr>(values: &Values, flag: &'static str) -> Result<Option<T>, CliError> {
    values.last(flag).map(|v| v.parse().map_err(|_| CliError::Value { flag, value: v.to_owned() })).transpose()
}

fn node_ips(values: &Values) -> Result<Vec<IpAddr>, CliError> {
    let given = values.list("node-ip");
    if given.is_empty() {
        return host::default_address().map(|address| vec![address]).ok_or(CliError::NoAddress);
    }
    let parse = |text: String| text.parse().map_err(|_| CliError::Value { flag: "node-ip", value: text });
    given.into_iter().map(parse).collect()
}

/// The address ranges of pods or services. If the flag is missing, k3s chooses a range in the family of the node's
/// first address.
fn cidrs(values: &Values, flag: &'static str, node_ip: IpAddr, [ipv4, ipv6]: [&str; 2]) -> Result<Vec<Cidr>, CliError> {
    let mut given = values.list(flag);
    if given.is_empty() {
        given.push(if node_ip.is_ipv4() { ipv4 } else { ipv6 }.to_owned());
    }
    given.into_iter().map(|value| Cidr::parse(&value).ok_or(CliError::Value { flag, value })).collect()
}

fn token(values: &Values) -> Result<Option<String>, CliError> {
    let (None, Some(path)) = (values.last("token"), values.last("token-file")) else {
        return Ok(values.last("token").map(str::to_owned));
    };
    let text = fs::read_to_string(path).map_err(|source| CliError::Open { path: path.to_owned(), source })?;
    Ok(Some(text.trim().to_owned()))
}

/// The flags and the components' arguments that were given and have no effect.
fn without_effect(values: &Values, mut ignored: Vec<String>, has_upstream: bool) -> Vec<String> {
    // Without an API server, these have nothing to do in any case.
    let is_irrelevant = |flag: &str| {
        values.is_set("disable-apiserver") && matches!(flag, "disable-controller-manager" | "disable-scheduler")
    };
    ignored.extend(values.without_effect().into_iter().filter(|flag| !is_irrelevant(flag)).map(str::to_owned));
    ignored.retain(|flag| !(has_upstream && Upstream::uses(flag)));
    ignored
}

fn build(values: &Values, args: &[String], server: bool) -> Result<Settings, CliError> {
    let layout = layout(values);
    let token = token(values)?;
    let node_ips = node_ips(values)?;
    let node_ip = *node_ips.first().ok_or(CliError::NoAddress)?;
    let cluster_cidrs = cidrs(values, "cluster-cidr", node_ip, ["10.42.0.0/16", "fd00:42::/56"])?;
    let service_cidrs = cidrs(values, "service-cidr", node_ip, ["10.43.0.0/16", "fd00:43::/112"])?;
    if let Some(why) = address_families::mismatch(&cluster_cidrs, &service_cidrs, &node_ips).filter(|_| server) {
        return Err(CliError::Families(why));
    }
    let bind: Option<IpAddr> = parse_flag(values, "bind-address")?;
    let mode = values.last("write-kubeconfig-mode").unwrap_or("600");
    let kubeconfig_mode = u32::from_str_radix(mode, 8)
        .map_err(|_| CliError::Value { flag: "write-kubeconfig-mode", value: mode.to_owned() })?;
    let (timing, ignored_arguments) = Timing::of(values)?;
    let (etcd, control_plane) = (!values.is_set("disable-etcd"), !values.is_set("disable-apiserver"));
    let upstream = Upstream::of(values);
    if upstream.is_some() && !control_plane {
        return Err(CliError::UpstreamWithoutApi);
    }
    let without_effect = without_effect(values, ignored_arguments, upstream.is_some());
    if !etcd && values.last("server").is_none() {
        return Err(CliError::NoEtcdToJoin);
    }
    let https_port = parse_flag(values, "https-listen-port")?.unwrap_or(6443);
    let supervisor_port = parse_flag(values, "supervisor-port")?.unwrap_or(https_port);
    let api_port = parse_flag(values, "apiserver-port")?.unwrap_or(u16::saturating_add(https_port, 1));
    let api_address = parse_flag(values, "apiserver-bind-address")?;
    let kubeconfig = values.last("write-kubeconfig").map_or_else(|| layout.kubeconfig(), PathBuf::from);
    let taints = values.list("node-taint").into_iter().map(|taint| kubelet_flags::taint(&taint));
    Ok(Settings {
        token,
        server_url: values.last("server").map(str::to_owned),
        cluster_init: values.is_set("cluster-init"),
        datastore: values.last("datastore-endpoint").map(datastore).transpose()?,
        etcd,
        control_plane,
        reset: reset(values)?,
        node_name: values
            .last("node-name")
            .map(str::to_owned)
            .or_else(host::hostname)
            .filter(|n| !n.is_empty())
            .ok_or(CliError::NoName)?
            .to_lowercase(),
        node_ips,
        node_ip,
        advertise: parse_flag(values, "advertise-address")?.unwrap_or(node_ip),
        bind: bind.filter(|b| !b.is_unspecified()),
        https_port,
        supervisor_port,
        // On 127.0.0.1, only k3s itself would use the separate API port, so the stand-in does not open it.
        own_api: api_address
            .filter(|_| supervisor_port != https_port)
            .map(|address| SocketAddr::new(address, api_port)),
        flannel_iface: values.last("flannel-iface").map(str::to_owned),
        tls_sans: values.list("tls-san"),
        node_labels: kubelet_flags::labels(&values.list("node-label")).map_err(CliError::Kubelet)?,
        node_taints: taints.collect::<Result<_, _>>().map_err(CliError::Kubelet)?,
        loopback: parse_flag(values, "standin-loopback")?.unwrap_or_else(|| address_families::loopback(&service_cidrs)),
        cluster_cidrs,
        service_cidrs,
        kubeconfig,
        kubeconfig_mode,
        keep_host: values.is_set("standin-keep-host"),
        cloud_controller: !values.is_set("disable-cloud-controller"),
        args: std::iter::once(if server { "server" } else { "agent" }.to_owned()).chain(redact(args)).collect(),
        timing,
        without_effect,
        upstream,
        layout,
    })
}

/// The arguments as k3s records them on the node object: each value apart from its flag, and secrets masked.
fn redact(args: &[String]) -> Vec<String> {
    const SECRETS: [&str; 7] =
        ["token", "t", "agent-token", "datastore-endpoint", "etcd-s3-access-key", "etcd-s3-secret-key", "vpn-auth"];
    let mut hide = false;
    let shown = |word: &str| {
        let is_secret = word.starts_with('-') && SECRETS.contains(&word.trim_start_matches('-'));
        if std::mem::replace(&mut hide, is_secret) { "********" } else { word }.to_owned()
    };
    args.iter().flat_map(|arg| arg.splitn(if arg.starts_with('-') { 2 } else { 1 }, '=')).map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_not_shown_on_the_node() {
        let args: Vec<String> = ["--token", "secret", "--token=secret", "--node-name", "n"].map(str::to_owned).to_vec();
        assert_eq!(redact(&args), ["--token", "********", "--token", "********", "--node-name", "n"]);
    }

    #[test]
    fn unknown_commands_and_flags_are_refused() {
        let parse = |words: &[&str]| parse(&words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>());
        assert_eq!(parse(&["--bogus"]).unwrap_err().to_string(), "flag provided but not defined: -bogus");
        assert_eq!(parse(&["crictl"]).unwrap_err().to_string(), "No help topic for 'crictl'");
        assert!(matches!(parse(&["--version"]), Ok(Command::Version)));
    }

    #[test]
    fn a_config_file_comes_before_the_command_line() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.yaml");
        fs::write(&file, "node-name: from-file\ntls-san:\n- a\nhttps-listen-port: 7443\n").unwrap();
        let args =
            ["--config", file.to_str().unwrap(), "--node-ip", "10.0.0.1", "--node-name", "cli", "--tls-san", "b"]
                .map(str::to_owned);
        let s = settings(&args, true).unwrap();
        assert_eq!((s.node_name.as_str(), s.https_port), ("cli", 7443));
        assert_eq!(s.tls_sans, ["a", "b"]);
        assert_eq!(s.advertise, s.node_ip);
    }

    #[test]
    fn invalid_server_settings_are_rejected() {
        let read = |more: &[&str]| {
            let args = [&["--node-name", "n", "--node-ip", "10.0.0.1"], more].concat();
            settings(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(), true)
        };
        assert!(matches!(read(&["--disable-etcd"]), Err(CliError::NoEtcdToJoin)));
        let s = read(&["--disable-etcd", "--server", "https://a"]).unwrap();
        assert_eq!((s.etcd, s.control_plane), (false, true));
        let s = read(&["--disable-apiserver", "--disable-controller-manager", "--disable-scheduler"]).unwrap();
        assert_eq!((s.etcd, s.control_plane, s.without_effect.len()), (true, false, 0));
        assert_eq!(read(&["--disable-scheduler"]).unwrap().without_effect, ["disable-scheduler"]);
        for refused in [["--node-label", "node-role.kubernetes.io/worker=true"], ["--node-taint", "a=b"]] {
            assert!(matches!(read(&refused), Err(CliError::Kubelet(_))), "{refused:?}");
        }
    }

    #[test]
    fn node_families_must_match_the_cluster_and_the_first_is_primary() {
        let read = |line: &str| settings(&line.split(' ').map(str::to_owned).collect::<Vec<_>>(), true);
        let both = "--node-name n --node-ip fd00::1,10.0.0.1 --cluster-cidr fd00:42::/56,10.42.0.0/16";
        let s = read(&format!("{both} --service-cidr fd00:43::/112,10.43.0.0/16")).unwrap();
        assert_eq!((s.node_ip.to_string(), s.node_ips.len()), ("fd00::1".to_owned(), 2));
        assert_eq!(s.loopback.to_string(), "::1");
        assert!(matches!(read(both), Err(CliError::Families(_))));
        // Without a flag, the family is that of the node's address.
        let s = read("--node-name n --node-ip fd00::1").unwrap();
        assert_eq!(s.cluster_cidrs[0].to_string(), "fd00:42::/56");
    }
}
