//! Reads which containers have a process on a node. It goes by the names of control groups, which contain the ids of
//! pods and containers with every runtime, so it also works while the runtime is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Refused;
use super::clock::digits;
use super::output::{GuestOutput, expected};

/// Prints the time since boot, and then a line for each process in a container: its state, its start and its control
/// group (`proc_pid_stat(5)`). Times are in hundredths of a second since boot. A process may end at any moment.
pub const COMMAND: &str = r#"read -r up _ </proc/uptime; echo "${up%.*}${up#*.}"
for line in $(LC_ALL=C grep -s -E '[0-9a-f]{64}' /dev/null /proc/[0-9]*/cgroup); do
  { read -r stat <"${line%%/cgroup:*}/stat"; } 2>/dev/null || continue
  set -- ${stat##*) }
  [ $# -lt 20 ] || echo "$1 ${20} ${line##*:}"
done"#;

const ANSWER_MAX_BYTES: usize = 4 * 1024 * 1024;
const LINES_MAX: usize = 20_000;
const CONTAINER_ID_LENGTH: usize = 64;
/// The uid of a static pod has no dashes.
const POD_UID_LENGTHS: [usize; 2] = [32, 36];

/// What runs on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Containers {
    /// How long each container has been running, by its id.
    pub ages: BTreeMap<String, Duration>,
    /// The uids of the pods that have a process.
    pub pods: BTreeSet<String>,
}

impl Containers {
    /// Parses the output of [`COMMAND`].
    ///
    /// # Errors
    /// A line is not as the command prints it.
    pub fn read(output: &GuestOutput) -> Result<Self, Refused> {
        let mut lines = output.lines("the output", ANSWER_MAX_BYTES, LINES_MAX)?;
        let uptime = since_boot(lines.next().unwrap_or_default())?;
        let mut found = Self::default();
        for line in lines {
            let [state, start, group] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                return Err(expected("a process", "a state, a start and a control group", line.as_bytes()));
            };
            let age = uptime.saturating_sub(since_boot(start)?);
            let has_exited = matches!(state, "Z" | "X");
            if has_exited {
                continue;
            }
            for id in group.split(|c: char| !c.is_ascii_hexdigit()).filter(|id| id.len() == CONTAINER_ID_LENGTH) {
                let oldest = found.ages.entry(id.to_owned()).or_default();
                *oldest = age.max(*oldest);
            }
            found.pods.extend(pod_uid(group));
        }
        Ok(found)
    }
}

fn since_boot(hundredths: &str) -> Result<Duration, Refused> {
    let number = digits(hundredths).and_then(|digits| digits.parse::<u32>().ok());
    let number = number.ok_or_else(|| expected("a time since boot", "a number", hundredths.as_bytes()))?;
    Ok(Duration::from_millis(10) * number)
}

/// The uid in `…/podUID/…`, or in `…-podUID.slice/…`, where systemd has underscores for its dashes.
fn pod_uid(group: &str) -> Option<String> {
    let (_, rest) = group.rsplit_once("pod")?;
    let uid = rest.split(['/', '.', ':']).next()?;
    POD_UID_LENGTHS.contains(&uid.len()).then(|| uid.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "0b1c2d3e-aaaa-bbbb-cccc-0123456789ab";

    fn read(text: &str) -> Result<Containers, Refused> {
        Containers::read(&GuestOutput::from(text.as_bytes().to_vec()))
    }

    #[test]
    fn a_container_is_as_old_as_its_oldest_process() {
        let [a, b, ended] = ["a", "b", "c"].map(|digit| digit.repeat(CONTAINER_ID_LENGTH));
        let of_systemd =
            format!("/kubepods.slice/kubepods-pod{}.slice/cri-containerd-{a}.scope", UID.replace('-', "_"));
        let found = read(&format!(
            "10000\nS 9950 {of_systemd}\nS 4000 {of_systemd}\nR 10002 /kubepods/pod{UID}/{b}\nZ 1 /kubepods/pod{UID}/{ended}\n"
        ));
        let ages = [(a, Duration::from_secs(60)), (b, Duration::ZERO)].into();
        assert_eq!(found, Ok(Containers { ages, pods: [UID.to_owned()].into() }));
    }

    #[test]
    fn a_static_pod_has_a_shorter_uid() {
        let (uid, id) = (UID.replace('-', ""), "a".repeat(CONTAINER_ID_LENGTH));
        for group in [format!("/kubepods/pod{uid}/{id}"), format!("/kubepods-pod{uid}.slice/cri-{id}.scope")] {
            assert_eq!(read(&format!("100\nS 1 {group}\n")).unwrap().pods, [uid.clone()].into());
        }
    }

    #[test]
    fn anything_else_is_refused() {
        assert_eq!(read("042\n"), Ok(Containers::default()));
        for bad in ["", "1.5\n", "100\nS 5\n", "100\nS -5 /\n", "99999999999999999999\n"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
