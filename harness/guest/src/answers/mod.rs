//! Parsers that validate the answers of a guest, or of anything impersonating it, and turn them into typed values.
//!
//! Each module takes bytes or text and returns a validated value, or an error that names the field and what was
//! expected. No module does I/O, knows why the guest was queried, or runs or follows a command, path or address in an
//! answer.
//!
//! | module | what it parses |
//! |---|---|
//! | `sanitize` | what was found and removed before k3s starts |
//! | `access` | the reports of the scripts that give access to a user's image |
//! | `blank_files` | the files that are empty or all zeros |
//! | `clock` | a guest's time since boot and time of day |
//! | `commit_intervals` | how long file systems keep metadata before they commit it |
//! | `console` | the initrd's failure message on the serial console |
//! | `container_log` | the last error in a container's log |
//! | `containers` | the containers that have a process, and their ages |
//! | `disk_space` | the free space of a file system |
//! | `etcd` | etcd's members, its health and the hash of its data |
//! | `forwarding` | the kernel settings that pod traffic needs |
//! | `pem` | certificates and keys in PEM |
//! | `installed` | the k3s that an installer has set up |
//! | `journal` | journal entries, and who wrote them |
//! | `json` | JSON into types: errors name the field's path, lists are bounded |
//! | `k3s_config` | k3s's configuration files in a user's image |
//! | `kinds` | the kinds of objects of a Kubernetes API, and what adds kinds to it |
//! | `kubeconfig` | the administrator's kubeconfig |
//! | `leases` | leases: their holder and their last renewal |
//! | `links` | the carrier of NICs, and the counters of tc's netem queues |
//! | `machine` | what a user's image contains, and what was changed in it |
//! | `neighbour` | the entries of the neighbour table for an address |
//! | `network` | interfaces, bonds and addresses, and a guest's identity |
//! | `nodes` | node objects and the events of a watch on them |
//! | `objects` | objects of any kind |
//! | `output` | the raw output of a command, before it is parsed |
//! | `path` | whether a path is a file or a folder |
//! | `pod_stream` | the outcome of `exec` and `port-forward` |
//! | `probe` | the starts and ends of a probe's attempts |
//! | `readiness_probes` | the readiness probes that a kubelet has run |
//! | `readyz` | the readiness checks of an API server |
//! | `refused` | the error of these parsers, and how it quotes a guest |
//! | `registries` | k3s's `registries.yaml` |
//! | `screen` | a console's recent output: its lines and its prompt |
//! | `test_pod` | the result of a request from inside a pod |
//! | `token` | the token nodes join with |
//! | `units` | the state of a systemd unit, and when it started |

pub mod access;
pub mod blank_files;
pub mod clock;
pub mod commit_intervals;
pub mod console;
pub mod container_log;
pub mod containers;
pub mod disk_space;
pub mod etcd;
pub mod forwarding;
pub mod installed;
pub mod journal;
mod json;
pub mod k3s_config;
pub mod kinds;
pub mod kubeconfig;
pub mod leases;
pub mod links;
pub mod machine;
pub mod neighbour;
pub mod network;
pub mod nodes;
pub mod objects;
pub mod output;
pub mod path;
pub mod pem;
pub(crate) mod pod_stream;
pub mod probe;
pub mod readiness_probes;
pub mod readyz;
pub mod refused;
pub mod registries;
pub mod sanitize;
pub mod screen;
pub mod test_pod;
pub mod token;
pub mod units;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use refused::Refused;

#[cfg(test)]
mod tests;
