//! The script that waits in a guest until its kernel has noticed that cables were pulled or plugged in.

use std::time::Duration;

use guest::quote;

/// The folder in which Linux describes each network interface.
pub(super) const INTERFACES: &str = "/sys/class/net";
/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(50);

/// Defines `noticed FOLDER STATE`, which starts no program. An interface that the guest has disabled has no link to
/// notice. A bond learns of a change only at its next check, and then replaces its active member.
const NOTICED: &str = r#"noticed() {
  read -r flags <"$1/flags" || return 1
  [ $((flags & 1)) = 1 ] || return 0
  read -r link <"$1/operstate" && [ "$link" = "$2" ] || return 1
  [ -d "$1/bonding_slave" ] || return 0
  read -r link <"$1/bonding_slave/mii_status" && [ "$link" = "$2" ] || return 1
  read -r active <"$1/master/bonding/active_slave"
  [ "$2" = up ] || [ "$active" != "${1##*/}" ]
} 2>/dev/null"#;

/// A script that succeeds once all `nics` in the folder `interfaces` are up, or down, and fails after `limit`.
pub(super) fn wait_script(interfaces: &str, nics: &[String], up: bool, limit: Duration) -> String {
    let state = if up { "up" } else { "down" };
    let checks: Vec<_> =
        nics.iter().map(|nic| format!("noticed {} {state}", quote(&format!("{interfaces}/{nic}")))).collect();
    format!(
        "{NOTICED}\nleft={}\nuntil {}; do [ $((left -= 1)) -ge 0 ] || exit 1; sleep {}; done",
        limit.as_millis() / PAUSE.as_millis(),
        checks.join(" && "),
        PAUSE.as_secs_f64(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the script accepts `eth1` with these flags and this state. A member of a bond also has the state that the
    /// bond sees, and the bond's active member.
    fn is_noticed(up: bool, flags: &str, state: &str, bond: Option<(&str, &str)>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let of_bond =
            bond.map(|(seen, active)| [("bonding_slave/mii_status", seen), ("master/bonding/active_slave", active)]);
        for (file, text) in [("flags", flags), ("operstate", state)].into_iter().chain(of_bond.into_iter().flatten()) {
            let path = dir.path().join("eth1").join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, if text.is_empty() { String::new() } else { format!("{text}\n") }).unwrap();
        }
        let script = wait_script(dir.path().to_str().unwrap(), &["eth1".to_owned()], up, PAUSE);
        std::process::Command::new("sh").args(["-c", &script]).status().unwrap().success()
    }

    #[test]
    fn a_cable_is_noticed_once_the_interface_and_its_bond_agree() {
        assert!(is_noticed(false, "0x1003", "down", None) && !is_noticed(false, "0x1003", "up", None));
        assert!(is_noticed(true, "0x1003", "up", None) && !is_noticed(true, "0x1003", "down", None));
        assert!(is_noticed(true, "0x1002", "down", None), "the guest has disabled it");
        for (seen, active, noticed) in [
            ("up", "eth1", false),
            ("going down", "eth1", false),
            ("down", "eth1", false),
            ("down", "eth2", true),
            ("down", "", true),
        ] {
            assert_eq!(is_noticed(false, "0x1803", "down", Some((seen, active))), noticed, "{seen}, {active}");
        }
        assert!(!is_noticed(true, "0x1803", "up", Some(("going back", "eth2"))));
        assert!(is_noticed(true, "0x1803", "up", Some(("up", "eth2"))));
    }
}
