//! Lists the units with which an installer runs a node's k3s.

use std::time::Duration;

use guest::answers::Refused;
use guest::answers::installed::InstalledUnit;
use guest::answers::output::GuestOutput;
use guest::{Guest, GuestError};
use record::failure::Failure;

use super::access::read_again;
use crate::context::{Context, DependsOn, guest_failure};

/// How long a node may take to describe its k3s, on hardware.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(30);
const SCRIPT: &str = concat!(include_str!("show.sh"), include_str!("installed_units.sh"));

/// Runs a command that only reads, and parses its output.
pub(crate) async fn ask<T>(
    cx: &Context,
    guest: &Guest,
    command: &str,
    parse: impl FnOnce(&GuestOutput) -> Result<T, Refused>,
) -> Result<T, Failure> {
    let failed = |error| guest_failure(DependsOn::Scenario, "failed to find the installed k3s", &error);
    let output = read_again(|| guest.exec_ok(command, cx.limit(ANSWER_MAX)), GuestError::is_transient).await;
    let parsed = parse(&output.map_err(failed)?.stdout);
    parsed.map_err(|refused| failed(GuestError::malformed(guest.node(), "the search for k3s", &refused)))
}

/// The k3s units of a node.
pub(crate) struct Units {
    /// Those that run k3s, or are about to.
    pub(crate) running: Vec<InstalledUnit>,
    /// Those that are inactive, or have failed.
    pub(crate) idle: Vec<InstalledUnit>,
}

pub(crate) async fn list(cx: &Context, guest: &Guest) -> Result<Units, Failure> {
    let all = ask(cx, guest, SCRIPT, InstalledUnit::read_all).await?;
    let (idle, running) = all.into_iter().partition(|unit| ["inactive", "failed"].contains(&&*unit.state));
    Ok(Units { running, idle })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_finds_settings_in_the_unit_its_variables_and_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display();
        std::fs::create_dir(dir.path().join("my.yaml.d")).unwrap();
        for (name, text) in [
            ("env", format!("K3S_CONFIG_FILE='{path}/my.yaml'\nMORE=\"--disable-etcd --token a\"\n")),
            ("my.yaml", "data-dir: /old\n# disable-apiserver: true\ndisable-apiserver: false".to_owned()),
            (
                "my.yaml.d/a.yml",
                "\"data-dir\": '/srv/k3s/' # here\ndatastore-endpoint: mysql://u:p@db/k3s\n".to_owned(),
            ),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let machine = format!(
            "k3s() {{ echo 'k3s version v1.35.0+k3s1 (0a)'; }}
            systemctl() {{ case $* in
                list-units*) printf 'k3s-backup.service loaded\\nk3s-edge.service loaded\\n' ;;
                *ExecStart\\ k3s-backup.service) printf 'Id=k3s-backup.service\\nLoadState=loaded\\n' ;;
                *--value*ExecStart*) echo '{{ path=k3s ; argv[]=k3s server $MORE ; ignore_errors=no }}' ;;
                *) printf 'Id=k3s-edge.service\\nLoadState=loaded\\nActiveState=active\\nEnvironmentFiles={path}/env (x)\\n' ;;
            esac; }}\n"
        );
        let run = |script: &str| {
            let output = std::process::Command::new("sh").args(["-c", &[&machine, script].concat()]).output();
            GuestOutput::from(output.unwrap().stdout)
        };
        let [mut unit] = InstalledUnit::read_all(&run(SCRIPT)).unwrap().try_into().unwrap();
        unit.add_details(&run(&unit.details_command())).unwrap();
        assert_eq!([&unit.name, &unit.version], ["k3s-edge.service", "v1.35.0+k3s1"]);
        assert_eq!(unit.settings.for_plan().unwrap(), ["--disable-etcd", "--data-dir=/srv/k3s"]);
        assert_eq!(unit.settings.value("datastore-endpoint"), Some("mysql"));
    }
}
