//! Parses what a node says about the k3s that an installer has set up.
//!
//! | line | meaning |
//! |---|---|
//! | `unit NAME STATE ROLE BINARY` | a unit that runs `k3s server` or `k3s agent`; the other lines follow if it is active |
//! | `version TEXT` | the first line of `k3s --version` |
//! | `flag NAME VALUE` | one of [`FLAGS`] |
//! | `datastore etcd`, `sqlite`, or a URL's scheme | where a server stores its objects |
//! | `authority SHA256` | the digest of a server's certificate authority |

use super::output::{GuestOutput, expected};
use super::refused::Refused;

const ANSWER_MAX_BYTES: usize = 16 * 1024;
const LINES_MAX: usize = 128;
/// The flags that the harness has to know.
pub const FLAGS: [&str; 6] =
    ["data-dir", "disable-apiserver", "disable-etcd", "etcd-snapshot-dir", "https-listen-port", "write-kubeconfig"];

/// A unit that runs k3s. All its texts are plain words for a shell.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct InstalledUnit {
    pub name: String,
    /// systemd's `ActiveState`.
    pub state: String,
    pub is_server: bool,
    pub binary: String,
    pub version: String,
    /// Names and values, in the order in which k3s reads them.
    pub flags: Vec<(&'static str, String)>,
    pub datastore: String,
    pub authority: String,
}

impl InstalledUnit {
    /// Reads the units of a node.
    ///
    /// # Errors
    /// The output has a line that the script does not write.
    pub fn read_all(output: &GuestOutput) -> Result<Vec<Self>, Refused> {
        let mut units: Vec<Self> = Vec::new();
        for line in output.lines("the output", ANSWER_MAX_BYTES, LINES_MAX)? {
            let refused = || {
                expected("a line", "the name of a property, and a value without special characters", line.as_bytes())
            };
            let word = |text: &str| {
                let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._+@:-".contains(&byte));
                (is_plain && !text.starts_with('-')).then(|| text.to_owned()).ok_or_else(refused)
            };
            match (&line.split(' ').collect::<Vec<_>>()[..], units.last_mut()) {
                (["unit", name, state, role @ ("server" | "agent"), binary], _) => {
                    let (name, state, binary) = (word(name)?, word(state)?, word(binary)?);
                    units.push(Self { name, state, is_server: *role == "server", binary, ..Self::default() });
                }
                (["version", _, "version", version, ..], Some(unit)) => unit.version = word(version)?,
                (["flag", name, value], Some(unit)) => {
                    unit.flags.push((FLAGS.into_iter().find(|flag| flag == name).ok_or_else(refused)?, word(value)?));
                }
                (["datastore", kind], Some(unit)) => unit.datastore = word(kind)?,
                (["authority", digest], Some(unit)) => unit.authority = word(digest)?,
                _ => return Err(refused()),
            }
        }
        Ok(units)
    }

    /// The value of a flag that counts.
    #[must_use]
    pub fn value(&self, flag: &str) -> Option<&str> {
        self.flags.iter().rfind(|(name, _)| *name == flag).map(|(_, value)| value.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_a_shell_would_act_on_is_accepted() {
        let read = |text: &str| InstalledUnit::read_all(&GuestOutput::from(text.as_bytes().to_vec()));
        let unit = "unit k3s-a.service active server /opt/bin/k3s\n";
        let found =
            read(&format!("{unit}flag data-dir /a\nflag data-dir /b\nversion k3s version v1+k3s1 (0a)\n")).unwrap();
        assert_eq!((found[0].value("data-dir"), found[0].version.as_str()), (Some("/b"), "v1+k3s1"));
        for line in
            ["unit k3s;id active server k3s", "unit -x active agent k3s", "flag data-dir /$(id)", "flag token a"]
        {
            assert!(read(&format!("{unit}{line}\n")).is_err(), "{line}");
        }
        assert!(read("authority 0a\n").is_err());
    }
}
