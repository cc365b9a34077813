//! Runs the scripts in a folder that stands for a machine, with a real sshd, and fakes of the programs that need root.

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use guest::answers::access::Stage;
use guest::testing::Sshd;
use guest::{Guest, KeyPair, SshTarget, generate_ed25519};
use model::plan::testing::plan_of;
use model::plan::{LoginPlan, MgmtPlan};
use model::scenario::LoginSecrets;
use tokio::time::{Instant, timeout};

use super::logins::{Account, Logins};
use super::scripts::{Installer, Place};
use super::search::hopeless;
use super::{Way, offers};

const UNIT: &str = "etc/systemd/system/harness-access.service";

struct Machine {
    dir: tempfile::TempDir,
    host_key: KeyPair,
    /// An SSH server of the image, whose client key is also the harness's.
    sshd: Sshd,
    port: u16,
    installer: Installer,
}

impl Machine {
    fn new() -> Self {
        let (dir, sshd, host_key) = (tempfile::tempdir().unwrap(), Sshd::start(), generate_ed25519("a").unwrap());
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port();
        let mgmt = MgmtPlan { address: Ipv4Addr::LOCALHOST, prefix: 8, ..plan_of("smoke").nodes[0].mgmt.clone() };
        let root = dir.path().to_str().unwrap();
        let place = Place { root, path: &format!("{root}/bin"), serial: "", port };
        let installer = Installer::at(&place, &mgmt, &host_key, &sshd.identity.public_openssh).unwrap();
        let machine = Self { dir, host_key, sshd, port, installer };
        for (file, text) in [("device", ""), ("ifindex", "2\n"), ("address", &format!("{}\n", mgmt.mac))] {
            machine.write(&format!("sys/class/net/enp0s3/{file}"), text);
        }
        machine.write("proc/net/route", "Iface\tDestination\n");
        machine.write("bin/sync", "#!/bin/sh\n");
        machine.write("bin/systemctl", "#!/bin/sh\necho \"$*\" >>\"${0%/*}/../systemctl.log\"\n");
        machine.write("bin/ip", "#!/bin/sh\n[ $1 = link ] || echo \"$5 0000007F 0\" >>\"${0%/*}/../proc/net/route\"\n");
        for program in ["sh", "cat", "chmod", "grep", "ln", "mkdir", "sed", "sleep", "/usr/sbin/sshd"] {
            let name = program.rsplit('/').next().unwrap();
            symlink(which::which(program).unwrap(), machine.dir.path().join("bin").join(name)).unwrap();
        }
        machine
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.path().join(path)).unwrap().replace(self.dir.path().to_str().unwrap(), "")
    }

    fn run(&self, script: &str) -> Output {
        let mut shell = Command::new("/bin/sh");
        shell.env("PATH", self.dir.path().join("bin")).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        shell.wait_with_output().unwrap()
    }

    fn reboot(&self) {
        fs::remove_dir_all(self.dir.path().join("run")).unwrap();
    }
}

/// A service's processes, which end with the test.
struct Service(std::process::Child);

impl Drop for Service {
    fn drop(&mut self) {
        let group = nix::unistd::Pid::from_raw(self.0.id().cast_signed());
        let _ = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn the_installed_service_accepts_the_harness_and_keeps_its_address() {
    let machine = Machine::new();
    machine.write("etc/shadow", "root:!:1::\nother:!:1::\n");
    assert!(machine.run(&machine.installer.for_root(Way::Credentials)).status.success());
    assert!(machine.read("etc/systemd/system/multi-user.target.wants/harness-access.service").contains("ExecStart"));
    let serve = machine.dir.path().join("etc/harness/access/serve.sh");
    let _service = Service(Command::new("/bin/sh").arg(serve).process_group(0).spawn().unwrap());
    let (addr, host_key) = ((Ipv4Addr::LOCALHOST, machine.port).into(), machine.host_key.public().unwrap());
    let target = SshTarget { addr, host_key, ..machine.sshd.target() };
    Guest::connect(target, Duration::from_secs(60)).await.unwrap().disconnect().await;
    assert_eq!(machine.read("etc/shadow"), "root:*!:1::\nother:!:1::\n");
    let report = machine.read("etc/harness/access/report") + &machine.read("run/harness/report");
    assert_eq!(
        report.replace(&machine.port.to_string(), "PORT"),
        "way credentials\n\
         changed installed /etc/systemd/system/harness-access.service, with its keys in /etc/harness/access\n\
         changed added the management address 127.0.0.1/8 to enp0s3\n\
         changed marked root's locked password with * in /etc/shadow, so that sshd accepts a key\n\
         changed started a second sshd on 127.0.0.1:PORT\n"
    );
    machine.write("proc/net/route", "");
    let restored = async {
        while !machine.read("proc/net/route").contains("enp0s3") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), restored).await.unwrap();
}

#[test]
fn the_credentials_fit_into_a_page_and_their_unit_finds_the_installer() {
    let machine = Machine::new();
    let strings = offers::smbios_strings(&machine.installer);
    assert!(kvm::oem_strings(&strings[..strings.len() - 1]).unwrap().len() < 4096);
    let raw = machine.dir.path().join("raw");
    fs::write(&raw, kvm::oem_strings(&strings).unwrap()).unwrap();
    assert!(machine.run(&offers::run_installer(raw.to_str().unwrap())).status.success());
    assert!(machine.read("etc/harness/access/report").starts_with("way credentials\n"));
}

#[test]
fn only_the_first_way_installs_and_later_boots_do_not_restart_the_server() {
    let machine = Machine::new();
    let user_data: serde_json::Value =
        serde_json::from_str(offers::user_data(&machine.installer).strip_prefix("#cloud-config\n").unwrap()).unwrap();
    assert!(machine.run(user_data["bootcmd"][0].as_str().unwrap()).status.success());
    assert!(machine.run(&machine.installer.for_root(Way::Ssh)).status.success());
    machine.reboot();
    assert!(machine.run(&machine.installer.for_root(Way::Ssh)).status.success());
    assert!(machine.read("etc/harness/access/report").starts_with("way cloud-init\n"));
    let calls = "restart --no-block harness-access.service\nstart --no-block harness-access.service\n";
    assert_eq!(machine.read("systemctl.log"), calls);
}

#[test]
fn an_image_without_a_writable_etc_or_without_sshd_says_so() {
    let machine = Machine::new();
    machine.write("etc", "no folder can be created here");
    assert!(machine.run(&machine.installer.for_root(Way::Credentials)).status.success());
    assert!(machine.read("run/harness/access/report").ends_with("until the next reboot: /etc is read-only\n"));
    machine.reboot();
    fs::remove_file(machine.dir.path().join("bin/sshd")).unwrap();
    let failed = machine.run(&machine.installer.for_root(Way::Credentials));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("harness-access: FAILED the image has no SSH server"));
}

#[test]
fn sudo_gets_the_password_on_its_input_and_it_is_never_run() {
    for asks in ["IFS= read -r typed; [ \"$typed\" = \"it's \\$ecret\" ] || exit 1", ":"] {
        let machine = Machine::new();
        machine.write("bin/id", "#!/bin/sh\necho 1000\n");
        machine.write("bin/sudo", &format!("#!/bin/sh\necho \"$*\" >&2; {asks}; shift 3; exec \"$@\"\n"));
        let output = machine.run(&machine.installer.for_user(Way::Ssh, Some("it's $ecret")));
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !errors.contains("ecret") && !errors.contains("PRIVATE"), "{errors}");
        assert!(machine.read(UNIT).contains("ExecStart"));
    }
}

#[tokio::test]
async fn the_images_ssh_server_is_tried_unless_another_way_has_worked() {
    let (machine, account) = (Machine::new(), Account::of(None).unwrap());
    let identity = machine.host_key.private().unwrap().into();
    let target = SshTarget { slowdown: 4.0, identity, ..machine.sshd.target() };
    let late = Logins::new(&machine.installer, &account, 1.0);
    late.reached(Some(Stage::Installing));
    late.ssh(&target).await;
    assert_eq!(machine.sshd.accepted(), 0);
    let first = Logins::new(&machine.installer, &account, 1.0);
    first.ssh(&target).await;
    assert_eq!(first.progress.borrow().why_failed(Way::Ssh), Some("the login as root was refused"));
}

#[test]
fn a_key_that_cannot_be_read_is_a_configuration_error() {
    let secrets = LoginSecrets { key: Some("-----BEGIN RSA PRIVATE KEY-----\nsecret".to_owned()), password: None };
    let failure = Account::of(Some(&LoginPlan { user: "admin".to_owned(), secrets })).err().unwrap();
    assert_eq!(failure.blame, record::exit::Blame::Configuration);
    assert!(!failure.one_line().contains("secret"), "{failure:?}");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_over_ssh_leaves_a_getty_time_to_start() {
    let (machine, account) = (Machine::new(), Account::of(None).unwrap());
    let logins = Logins::new(&machine.installer, &account, 1.0);
    logins.progress.send_modify(|progress| progress.failed.push((Way::Ssh, "the key was refused".to_owned())));
    let began = Instant::now();
    hopeless(&logins, false, 1.0).await;
    assert_eq!(began.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn once_a_way_has_failed_the_others_have_seconds_and_all_are_listed() {
    let (machine, account) = (Machine::new(), Account::of(None).unwrap());
    let logins = Logins::new(&machine.installer, &account, 1.0);
    let hour = Duration::from_secs(3600);
    timeout(hour, hopeless(&logins, false, 2.0)).await.expect_err("a silent machine may still boot");
    let refused = (Way::SerialConsole, "the login as root needs a password".to_owned());
    logins.progress.send_modify(|progress| progress.failed.push(refused));
    let began = Instant::now();
    let failure = hopeless(&logins, false, 2.0).await;
    assert_eq!(began.elapsed().as_secs(), 10);
    insta::assert_snapshot!(failure.chain.join("\n"), @r"
    found no way into the machine
    tried systemd credentials, cloud-init, the consoles and SSH
    systemd credentials: not used (needs systemd 252 or later, and a kernel with CONFIG_DMI_SYSFS=y)
    cloud-init: not used (needs cloud-init with the NoCloud data source)
    the console hvc0: no shell or login prompt (needs a root shell or a getty on /dev/hvc0)
    the serial console: the login as root needs a password (needs a getty on ttyS0, and `login` unless root has no password)
    the image's SSH server: no answer (needs DHCP on the first NIC, and a `login` that is root or may use sudo)
    ");
    let hint = failure.hint.unwrap();
    assert_eq!(support::text::redact::redact(&hint), hint);
    logins.reached(Some(Stage::Installing));
    timeout(hour, hopeless(&logins, false, 2.0)).await.expect_err("the early boot may take long");
    logins.reached(Some(Stage::Serving));
    assert!(hopeless(&logins, false, 2.0).await.hint.unwrap().contains("firewall"));
}
