//! Reads what BusyBox's programs have printed in a test pod.

use std::net::IpAddr;

use super::output::quoted;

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

    /// Whether the pod's connection has reached a machine on which nothing listens.
    #[must_use]
    pub fn was_refused(&self) -> bool {
        self.0.contains("Connection refused")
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
        // The shell says `Terminated` when timeout(1) has ended a program.
        let last = self.0.lines().map(str::trim).rfind(|line| !line.is_empty() && *line != "Terminated");
        last.map_or_else(|| "timed out".to_owned(), quoted)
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
        assert_eq!(PodAnswer::parse(b"Terminated\n").succeeded(), Err("timed out".to_owned()));
        assert_eq!(PodAnswer::parse(b"[::ffff:10.42.0.7]\n").client_address(), Ok([10, 42, 0, 7].into()));
    }
}
