//! Reads what BusyBox's wget or nslookup has printed in a test pod.

use std::net::IpAddr;

use super::output::quoted;

#[derive(Debug)]
pub struct PodAnswer(String);

impl PodAnswer {
    pub(crate) fn parse(body: &[u8]) -> Self {
        Self(String::from_utf8_lossy(body).into_owned())
    }

    /// # Errors
    /// Why the download has failed.
    pub fn downloaded(&self) -> Result<(), String> {
        if self.0.trim() == "answered" { Ok(()) } else { Err(self.error()) }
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
        assert_eq!(PodAnswer::parse(b"Terminated\n").downloaded(), Err("timed out".to_owned()));
    }
}
