//! Tests of `--k3s release:VERSION`, against servers on the loopback interface.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_server::tls::Authority;
use test_server::{Reply, Server, Setup, closed_address};

const SOURCE: &str = "release:v9.9.9+k3s1";

/// `harness run smoke` in an empty folder, isolated from the host's configuration.
fn run(dir: &tempfile::TempDir, variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
    command.args(["run", "smoke", "--k3s", SOURCE]).current_dir(dir.path()).env_clear().env("HOME", dir.path());
    command.envs(variables.iter().copied()).stdout(Stdio::piped()).stderr(Stdio::piped()).stdin(Stdio::null());
    command
}

/// Returns standard error. Asserts that the harness exited with `code` and started no run.
fn failed(dir: &tempfile::TempDir, output: &Output, code: i32) -> String {
    let text = String::from_utf8(output.stderr.clone()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(!dir.path().join(".local/state/harness/runs").exists(), "nothing was started");
    text
}

/// A list of digests that names the binary of every architecture.
fn sums() -> Reply {
    Reply::ok(format!("{0}  k3s\n{0}  k3s-arm64\n", "0".repeat(64)).as_bytes())
}

#[test]
fn a_failed_release_download_names_its_url_and_both_alternatives() {
    let dir = tempfile::tempdir().unwrap();
    let base = format!("http://{}/mirror", closed_address());
    let began = Instant::now();
    let output = run(&dir, &[("HARNESS_K3S_BASE_URL", &base)]).output().unwrap();
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    let text = failed(&dir, &output, 3);
    assert!(
        text.starts_with("error: failed to get k3s from release:v9.9.9+k3s1\n  caused by: k3s v9.9.9+k3s1 "),
        "{text}"
    );
    assert!(text.contains(&format!("{base}/v9.9.9%2Bk3s1/k3s")), "{text}");
    assert!(text.contains("connection refused"), "{text}");
    let hint = text.lines().find(|line| line.starts_with("hint: ")).unwrap();
    assert!(hint.contains("--k3s file:/path/to/k3s") && hint.contains("--k3s standin"), "{hint}");
}

/// A server that has the list of digests and the binary of a release, and nothing else.
fn release_site() -> (String, Server) {
    use sha2::Digest as _;
    let program = std::fs::read("/proc/self/exe").unwrap();
    let digest: String = sha2::Sha256::digest(&program).iter().map(|byte| format!("{byte:02x}")).collect();
    let tarball = |arch| format!("{}  k3s-airgap-images-{arch}.tar.zst\n", "0".repeat(64));
    let sums = format!("{digest}  k3s\n{digest}  k3s-arm64\n{}{}", tarball("amd64"), tarball("arm64"));
    let server = Server::start(move |request, _| match request.path().rsplit('/').next().unwrap() {
        name if name.starts_with("sha256sum-") => Reply::ok(sums.as_bytes()),
        "k3s" | "k3s-arm64" => Reply::ok(&program),
        _ => Reply::new("404 Not Found", &[], b"no"),
    });
    (server.base(), server)
}

#[test]
fn a_failed_air_gap_download_names_its_url_and_both_alternatives() {
    let dir = tempfile::tempdir().unwrap();
    // The requests: digests and binary, digests again, and the tarball, which is missing.
    let (base, site) = release_site();
    // The command line overrides the environment.
    let nowhere = [("HARNESS_K3S_BASE_URL", "http://k3s.invalid/r")];
    let mut command = run(&dir, &nowhere);
    let output = command.args(["--k3s-base-url", &base, "--airgap-images", "release"]).output().unwrap();
    let text = failed(&dir, &output, 3);
    let url = format!("{base}/v9.9.9%2Bk3s1/k3s-airgap-images-");
    assert!(
        text.contains(&format!("the air-gap images of k3s v9.9.9+k3s1 could not be downloaded from {url}")),
        "{text}"
    );
    assert!(text.contains("returned 404 Not Found"), "{text}");
    let hint = text.lines().find(|line| line.starts_with("hint: ")).unwrap();
    assert!(hint.contains(&url) && hint.contains("--airgap-images file:") && hint.contains("--airgap-images none"));
    let asked = site.requests(4);
    assert!(asked[3].line.starts_with("GET /r/v9.9.9%2Bk3s1/k3s-airgap-images-"), "{asked:?}");
}

#[test]
fn an_invalid_base_url_or_image_source_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, expected) in [
        (["--k3s-base-url", "ftp://mirror/k3s"], "unsupported scheme ftp"),
        (["--k3s-base-url", "mirror"], "invalid URL \"mirror\""),
        (["--airgap-images", "file:./images.zip"], "expected a file name that ends in one of .tar, "),
        (["--k3s", "standin"], "standin is not a release"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        std::fs::write(dir.path().join("gap.yaml"), GAP).unwrap();
        command.args(["run", "./gap.yaml"]).args(flags).current_dir(dir.path()).env_clear().env("HOME", dir.path());
        let text = failed(&dir, &command.output().unwrap(), 2);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn a_plan_says_where_k3s_and_its_images_would_come_from() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("gap.yaml"), GAP).unwrap();
    let plan = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(["plan", "./gap.yaml", "--no-measure"]).args(args).current_dir(dir.path()).env_clear();
        let output =
            command.env("HOME", dir.path()).env("HARNESS_K3S_BASE_URL", "https://env.example").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let text = plan(&[]);
    assert!(text.contains("release:v9.9.9+k3s1 from https://env.example/v9.9.9%2Bk3s1/k3s"), "{text}");
    assert!(text.contains("release in /var/lib/rancher/k3s/agent/images"), "{text}");
    let text = plan(&["--k3s-base-url", "https://flag.example/r", "--airgap-images", "none"]);
    assert!(text.contains("from https://flag.example/r/v9.9.9%2Bk3s1/k3s") && !text.contains("air-gap"), "{text}");
    let json: serde_json::Value = serde_json::from_str(&plan(&["--json"])).unwrap();
    assert_eq!(json["airgap_images"], "release");
}

#[test]
fn a_checkout_does_not_choose_the_server_that_k3s_comes_from() {
    let dir = tempfile::tempdir().unwrap();
    let (base, site) = release_site();
    std::fs::write(dir.path().join("harness.yaml"), format!("run:\n  k3s_base_url: {base}\n")).unwrap();
    let text = failed(&dir, &run(&dir, &[]).output().unwrap(), 2);
    assert!(text.contains(&format!("harness.yaml:2:17: refusing to download k3s from {base}")), "{text}");
    assert!(text.contains(&format!("--k3s-base-url {base}")), "{text}");

    // The same holds for the k3s of an image, and for one that a step upgrades to.
    let upgrade = "name: up\ndescription: an upgrade\nprofile: simple\nnodes: [{name: server-1, role: server}]\n\
                   steps: [{k3s: upgrade, to: \"release:v9.9.9+k3s1\"}]\n";
    std::fs::write(dir.path().join("up.yaml"), upgrade).unwrap();
    for args in [&["image", "build", "--k3s", SOURCE][..], &["run", "./up.yaml", "--k3s", "standin"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(args).current_dir(dir.path()).env_clear().env("HOME", dir.path());
        let text = failed(&dir, &command.output().unwrap(), 2);
        assert!(text.contains("harness.yaml:2:17: refusing to download k3s from "), "{args:?}: {text}");
    }
    assert!(site.asked("").is_empty(), "nobody asked the server");

    let plan = |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(["plan", "smoke", "--no-measure"]).args(args).current_dir(dir.path()).env_clear();
        let output = command.env("HOME", dir.path()).envs(variables.iter().copied()).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let warning = "a run would fail to start unless k3s is cached: ";
    let (code, text) = plan(&["--k3s", SOURCE], &[]);
    assert!(code == Some(0) && text.contains(warning), "a plan downloads nothing: {text}");
    let (code, text) = plan(&["--k3s", "standin"], &[]);
    assert!(code == Some(0) && !text.contains(warning), "{text}");
    let from = format!("{SOURCE} from {base}/v9.9.9%2Bk3s1/k3s");
    let (code, text) = plan(&["--k3s", SOURCE], &[("HARNESS_K3S_BASE_URL", &base)]);
    assert!(code == Some(0) && text.contains(&from), "{text}");
    let (code, text) = plan(&["--k3s", SOURCE, "--k3s-base-url", &base], &[]);
    assert!(code == Some(0) && text.contains(&from), "{text}");
}

#[test]
fn cached_downloads_are_used_only_for_their_own_mirror() {
    let dir = tempfile::tempdir().unwrap();
    let (base, site) = release_site();
    std::fs::write(dir.path().join("gap.yaml"), GAP).unwrap();
    std::fs::write(dir.path().join("harness.yaml"), format!("run:\n  k3s_base_url: {base}\n")).unwrap();
    let run = |args: &[&str], code| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(["run", "./gap.yaml"]).args(args).current_dir(dir.path()).env_clear().env("HOME", dir.path());
        failed(&dir, &command.output().unwrap(), code)
    };
    run(&["--k3s-base-url", &base], 3);
    assert_eq!(site.asked("").len(), 4);
    // The binary is cached. The images are not, and only `harness.yaml` names their source.
    let text = run(&[], 2);
    assert!(text.contains("the air-gap images of k3s v9.9.9+k3s1 could not be downloaded"), "{text}");
    assert!(text.contains("harness.yaml:2:17: refusing to download k3s from "), "{text}");
    // Another server, which has nothing.
    let other = Server::start(|_, _| Reply::new("404 Not Found", &[], b"no"));
    let text = run(&["--k3s-base-url", &other.base()], 3);
    assert_eq!(other.asked("").len(), 1);
    let hint = text.lines().find(|line| line.starts_with("hint: ")).unwrap();
    let path = hint.rsplit_once("--k3s file:").unwrap().1;
    assert!(hint.contains("from another server") && std::fs::exists(path).unwrap(), "{hint}");
}

/// A step under `during` has the same needs as any other.
#[test]
fn step_requirements_are_checked_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let run = |step: &str, options: &[&str]| {
        let scenario = format!(
            "name: steps\nprofile: simple\nnodes: [{{name: server-1, role: server}}]\nsteps:\n\
             - {{unplug: eth1, on: server-1, during: [{step}]}}\n"
        );
        std::fs::write(dir.path().join("steps.yaml"), scenario).unwrap();
        let (base, site) = release_site();
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(["run", "./steps.yaml", "--k3s", "file:./k3s", "--k3s-base-url", &base]).args(options);
        let output = command.current_dir(dir.path()).env_clear().env("HOME", dir.path()).output().unwrap();
        (output, site)
    };
    let license = "{run: deploy, environment: LICENSE_KEY}";
    let (output, _) = run(license, &[]);
    assert!(failed(&dir, &output, 2).contains("a step needs $LICENSE_KEY, which is not set"));
    let upgrade = "{k3s: upgrade, to: 'release:v9.9.9+k3s2'}";
    let (output, site) = run(upgrade, &[]);
    failed(&dir, &output, 3);
    assert!(site.requests(1)[0].line.contains("v9.9.9%2Bk3s2"), "the release was asked for");
    // This file is not a program. `harness plan` reports that too.
    let (output, _) = run("{k3s: upgrade, to: 'file:steps.yaml'}", &[]);
    assert!(failed(&dir, &output, 3).contains("steps.yaml is not an ELF program"));
    let mut plan = Command::new(env!("CARGO_BIN_EXE_harness"));
    plan.args(["plan", "./steps.yaml", "--no-measure", "--k3s", "standin"]);
    let output = plan.current_dir(dir.path()).env_clear().env("HOME", dir.path()).output().unwrap();
    assert!(failed(&dir, &output, 3).contains("steps.yaml is not an ELF program"));
    // A skipped step needs nothing, so the run fails later, on the missing k3s.
    for step in [license, upgrade] {
        let (output, _) = run(step, &["--until-step", "0"]);
        assert!(failed(&dir, &output, 3).contains("failed to read "), "{step}");
    }
}

/// Nodes without access to a registry get a release's images together with its binary.
#[test]
fn an_upgrade_brings_the_images_of_the_new_release() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = format!("{GAP}steps: [{{k3s: upgrade, to: 'release:v9.9.9+k3s2'}}]\n");
    std::fs::write(dir.path().join("gap.yaml"), scenario).unwrap();
    let (base, site) = release_site();
    let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
    command.args(["run", "./gap.yaml", "--k3s-base-url", &base]).current_dir(dir.path()).env_clear();
    let text = failed(&dir, &command.env("HOME", dir.path()).output().unwrap(), 3);
    assert!(text.contains("the air-gap images of k3s v9.9.9+k3s2 could not be downloaded from "), "{text}");
    assert!(site.requests(4)[3].line.contains("/v9.9.9%2Bk3s2/k3s-airgap-images-"));
}

/// A scenario whose nodes have no registry.
const GAP: &str = "name: gap\ndescription: no registry\nprofile: simple\nk3s: release:v9.9.9+k3s1\n\
    airgap_images: release\nnodes:\n  - {name: server-1, role: server}\n";

#[test]
fn proxy_variables_are_followed() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(|_, _| Reply::new("403 Forbidden", &[], b"not here"));
    let proxy = server.address.to_string();
    let variables = [("HARNESS_K3S_BASE_URL", "http://k3s.invalid/r"), ("http_proxy", proxy.as_str())];
    let text = failed(&dir, &run(&dir, &variables).output().unwrap(), 3);
    assert!(text.contains("returned 403 Forbidden"), "{text}");
    let line = &server.requests(1)[0].line;
    assert!(line.starts_with("GET http://k3s.invalid/r/v9.9.9%2Bk3s1/sha256sum-"), "{line}");
}

#[test]
fn an_interrupted_download_ends_at_once_and_keeps_its_part() {
    let dir = tempfile::tempdir().unwrap();
    let head = "HTTP/1.1 200 OK\r\nContent-Length: 70000000\r\n\r\n";
    let start = Reply::raw([head.as_bytes(), &[7; 1_000_000]].concat()).hang();
    let base = Server::replying(Setup::default(), vec![sums(), start]).base();
    let mut child: Child = run(&dir, &[("HARNESS_K3S_BASE_URL", &base)]).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(
        line.starts_with(&format!("k3s: downloading {base}/v9.9.9%2Bk3s1/k3s")) && line.ends_with("66.8 MiB"),
        "{line}"
    );
    let began = Instant::now();
    kill(Pid::from_raw(child.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    assert_eq!(lines.last().unwrap().unwrap(), "error: interrupted by SIGINT");
    let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let releases = dir.path().join(".cache/harness/k3s");
    let folder = std::fs::read_dir(releases).unwrap().next().unwrap().unwrap().path().join(arch);
    let mut kept: Vec<_> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    kept.sort();
    let name = if cfg!(target_arch = "aarch64") { "k3s-arm64" } else { "k3s" };
    assert_eq!(kept, [format!("{name}.part"), format!("{name}.part.json"), "lock".to_owned()]);
}

#[test]
fn https_is_verified_and_never_downgraded() {
    let dir = tempfile::tempdir().unwrap();
    let (ca_file, other) = (dir.path().join("ca.pem"), dir.path().join("other.pem"));
    // The server sends the list, and redirects the request for the binary to http.
    let downgrade = Reply::new("302 Found", &[("Location", "http://127.0.0.1:1/k3s?sig=1")], b"");
    let base = Server::replying(Authority::new(&ca_file).server(), vec![sums(), downgrade]).base();
    let trusted = [("HARNESS_K3S_BASE_URL", base.as_str()), ("SSL_CERT_FILE", ca_file.to_str().unwrap())];
    let text = failed(&dir, &run(&dir, &trusted).output().unwrap(), 3);
    let expected = "k3s redirects from https to http (http://127.0.0.1:1/k3s), which is not allowed";
    assert!(text.contains(expected) || text.contains(&expected.replacen("k3s", "k3s-arm64", 1)), "{text}");

    // The same server, for a client that does not trust its authority.
    Authority::new(&other);
    let mistrusted = [("HARNESS_K3S_BASE_URL", base.as_str()), ("SSL_CERT_FILE", other.to_str().unwrap())];
    let text = failed(&dir, &run(&dir, &mistrusted).output().unwrap(), 3);
    assert!(text.contains("the server's certificate is signed by an unknown authority"), "{text}");
}

#[test]
fn a_shipped_scenario_gets_the_images_of_a_release_unless_there_are_none() {
    let dir = tempfile::tempdir().unwrap();
    let harness = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command.args(args).current_dir(dir.path()).env_clear().env("HOME", dir.path()).output().unwrap()
    };
    let planned = |more: &[&str]| {
        let plan = harness(&[&["plan", "bonding-vlans", "--no-measure", "--json"], more].concat());
        let plan: serde_json::Value = serde_json::from_slice(&plan.stdout).unwrap();
        (plan["airgap_images"].as_str().map(str::to_owned), plan["verifies_pods"] == true)
    };
    assert_eq!(planned(&[]), (Some("release".to_owned()), true));
    assert_eq!(planned(&["--airgap-images", "none"]), (None, false));
    assert_eq!(planned(&["--k3s", "standin"]), (None, false));
    assert!(planned(&["--airgap-images", "file:images.tar"]).1);
    // The mirror lacks the tarball. The run goes on until it needs QEMU.
    let (base, site) = release_site();
    let output = harness(&["run", "smoke", "--k3s", SOURCE, "--k3s-base-url", &base]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(site.requests(4)[3].line.contains("k3s-airgap-images-") && text.contains("qemu-system"), "{text}");
}
