//! Reads what BusyBox's programs have printed in a test pod.

use std::net::IpAddr;

use super::output::quoted;

/// The last line of an action that has failed begins with this.
const STATUS_PREFIX: &str = "exit status ";
/// The exit statuses of `timeout` when the time is up: that of BusyBox, and that of GNU coreutils.
const TIMED_OUT: [&str; 2] = ["143", "124"];

#[derive(Debug)]
pub struct PodAnswer(String);

impl PodAnswer {
    pub(crate) fn parse(body: &[u8]) -> Self {
        Self(String::from_utf8_lossy(body).into_owned())
    }

    /// # Errors
    /// Why the pod's request has failed.
    pub fn succeeded(&self) -> Result<(), String> {
        if self.0.trim() == "succeeded" { Ok(()) } else { Err(self.error()) }
    }

    /// The address from which another pod has seen the request come.
    ///
    /// # Errors
    /// Why the request has failed.
    pub fn client_address(&self) -> Result<IpAddr, String> {
        let address = self.0.trim().trim_matches(['[', ']']).parse::<IpAddr>();
        address.map(|address| address.to_canonical()).map_err(|_| self.error())
    }

    /// # Errors
    /// What the lookup has returned in place of this address.
    pub fn resolved_to(&self, address: IpAddr) -> Result<(), String> {
        if self.0.split_whitespace().any(|word| word.parse() == Ok(address)) { Ok(()) } else { Err(self.error()) }
    }

    fn error(&self) -> String {
        let mut lines = self.0.lines().map(str::trim).filter(|line| !line.is_empty()).rev();
        let Some(last) = lines.next() else { return "no answer".to_owned() };
        match last.strip_prefix(STATUS_PREFIX) {
            Some(status) if TIMED_OUT.contains(&status) => "timed out".to_owned(),
            // Some builds of a program fail without a message.
            Some(_) => quoted(lines.next().unwrap_or(last)),
            None => quoted(last),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_address_counts() {
        let lookup = |rest: &str| {
            let answer =
                PodAnswer::parse(format!("Server:\t\t10.43.0.10\nAddress:\t10.43.0.10:53\n\n{rest}\n\n").as_bytes());
            answer.resolved_to([10, 43, 0, 1].into()).err()
        };
        assert_eq!(lookup("Name:\ta.svc\nAddress: 10.43.0.1"), None);
        assert_eq!(lookup("Name:\ta.svc\nAddress: 10.43.0.17").as_deref(), Some("Address: 10.43.0.17"));
        assert_eq!(PodAnswer::parse(b"[::ffff:10.42.0.7]\n").client_address(), Ok([10, 42, 0, 7].into()));
    }

    #[test]
    fn a_failure_is_described_whatever_the_program_prints() {
        for (output, expected) in [
            ("Terminated\nexit status 143\n", "timed out"),
            ("punt!\nexit status 143\n", "timed out"),
            ("nc: Connection refused\n\nexit status 1\n", "nc: Connection refused"),
            ("exit status 1\n", "exit status 1"),
            ("", "no answer"),
        ] {
            assert_eq!(PodAnswer::parse(output.as_bytes()).succeeded(), Err(expected.to_owned()));
        }
    }
}
