//! Parses the output of the script that checks a guest's network and reports its identity.
//!
//! | line | when |
//! |---|---|
//! | `missing WORDS` | for each part of the planned network that is missing; then no other lines |
//! | `bond BOND active on LEG` | for each leg that carries the traffic of a bond |
//! | `hostname NAME`, `seed ID`, `image ID` | from the guest's files; empty if a file is missing |
//! | `addr INTERFACE ADDRESS/PREFIX` | for each address |

use std::net::IpAddr;

use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// Maximum size of the answer: enough for a hundred addresses, and everything that can be missing from the largest
/// plan.
const ANSWER_MAX_BYTES: usize = 64 * 1024;
/// Maximum number of lines in the answer.
const LINES_MAX: usize = 512;
/// `HOST_NAME_MAX` of Linux; a label of RFC 1123 has 63 at most.
const HOSTNAME_MAX_BYTES: usize = 64;
const LABEL_MAX_BYTES: usize = 63;
/// `IFNAMSIZ` of Linux, less the final NUL.
const INTERFACE_MAX_BYTES: usize = 15;
/// An id is a prefix of a SHA-256 hash, which has 64 hex digits.
const ID_MAX_BYTES: usize = 64;

/// The script's output.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The missing parts of the planned network, as the script describes them.
    pub missing: Vec<String>,
    /// Each active leg, after its bond.
    pub bonds: Vec<(Interface, Interface)>,
    pub who: GuestIdentity,
}

/// The identity that a guest reports. Values that the guest does not have are `None`.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct GuestIdentity {
    pub hostname: Option<Hostname>,
    /// The id of the seed it has unpacked.
    pub seed: Option<Id>,
    /// The id of the image it has booted.
    pub image: Option<Id>,
    pub addresses: Vec<Address>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub interface: Interface,
    pub address: IpAddr,
    pub prefix: u8,
}

/// Defines a newtype for a validated string from a guest.
macro_rules! checked {
    ($(#[$doc:meta])* $name:ident, $expected:literal, $holds:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name(String);

        impl $name {
            fn read(field: &str, word: &str) -> Result<Self, Refused> {
                let holds: fn(&str) -> bool = $holds;
                if holds(word) { Ok(Self(word.to_owned())) } else { Err(expected(field, $expected, word.as_bytes())) }
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

checked!(
    /// A host name of RFC 1123.
    Hostname,
    "an RFC 1123 host name of at most 64 bytes",
    |word| {
        let label = |label: &str| {
            (1..=LABEL_MAX_BYTES).contains(&label.len())
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        word.len() <= HOSTNAME_MAX_BYTES && word.split('.').all(label)
    }
);

checked!(
    /// A name Linux gives an interface, in ASCII.
    Interface,
    "an interface name of at most 15 bytes",
    |word| {
        (1..=INTERFACE_MAX_BYTES).contains(&word.len())
            && word.bytes().all(|b| b.is_ascii_graphic() && b != b'/' && b != b':')
            && word != "."
            && word != ".."
    }
);

checked!(
    /// An id of a seed or an image.
    Id,
    "at most 64 hexadecimal digits",
    |word| (1..=ID_MAX_BYTES).contains(&word.len()) && word.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
);

impl Answer {
    /// Reads the script's output. The parts that can be `missing` are known beforehand.
    ///
    /// # Errors
    /// The output has a line that the script does not write.
    pub fn read(output: &GuestOutput, can_be_missing: &[String]) -> Result<Self, Refused> {
        let mut answer = Self::default();
        for line in output.lines("the output", ANSWER_MAX_BYTES, LINES_MAX)? {
            let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
            let rest = rest.trim();
            let who = &mut answer.who;
            match what {
                "missing" => answer.missing.push(missing_interface(rest, can_be_missing)?),
                "bond" => answer.bonds.push(bond(rest)?),
                "hostname" => set_once(what, rest, &mut who.hostname, Hostname::read)?,
                "seed" => set_once(what, rest, &mut who.seed, Id::read)?,
                "image" => set_once(what, rest, &mut who.image, Id::read)?,
                "addr" if rest.is_empty() => {}
                "addr" => who.addresses.push(address(rest)?),
                _ => return Err(expected("the output", "a line from the network check", line.as_bytes())),
            }
        }
        Ok(answer)
    }
}

fn missing_interface(reported: &str, can_be_missing: &[String]) -> Result<String, Refused> {
    can_be_missing
        .iter()
        .find(|entry| *entry == reported)
        .cloned()
        .ok_or_else(|| expected("missing item", "an item from the plan", reported.as_bytes()))
}

fn set_once<T>(
    field: &str,
    word: &str,
    value: &mut Option<T>,
    read: fn(&str, &str) -> Result<T, Refused>,
) -> Result<(), Refused> {
    if value.is_some() {
        return Err(expected(field, "one line", word.as_bytes()));
    }
    if !word.is_empty() {
        *value = Some(read(field, word)?);
    }
    Ok(())
}

/// Reads `bond0 active on eth1`.
fn bond(rest: &str) -> Result<(Interface, Interface), Refused> {
    let words: Vec<&str> = rest.split(' ').collect();
    let [bond, "active", "on", leg] = words[..] else {
        return Err(expected("bond", "a bond and its active interface", rest.as_bytes()));
    };
    Ok((Interface::read("bond", bond)?, Interface::read("active interface", leg)?))
}

/// Reads `eth1 192.168.1.1/24`. An address that has a peer comes without a prefix.
fn address(rest: &str) -> Result<Address, Refused> {
    let refused = || expected("addr", "an interface and its IP address", rest.as_bytes());
    let (interface, address) = rest.split_once(' ').ok_or_else(refused)?;
    let (address, prefix) =
        address.split_once('/').map_or((address, None), |(address, prefix)| (address, Some(prefix)));
    let address: IpAddr = address.parse().map_err(|_| refused())?;
    let longest = if address.is_ipv4() { 32 } else { 128 };
    let prefix = match prefix {
        None => longest,
        Some(prefix) => {
            let digits = (1..=3).contains(&prefix.len()) && prefix.bytes().all(|b| b.is_ascii_digit());
            prefix.parse().ok().filter(|&prefix: &u8| digits && prefix <= longest).ok_or_else(refused)?
        }
    };
    Ok(Address { interface: Interface::read("addr", interface)?, address, prefix })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: impl AsRef<[u8]>) -> Result<Answer, Refused> {
        let known = ["eth1 up with 192.168.1.1/24".to_owned()];
        Answer::read(&GuestOutput::from(text.as_ref().to_vec()), &known)
    }

    #[test]
    fn a_guests_answer_is_read() {
        let text = "bond bond0 active on eth1\nhostname server-1\nseed ab12\nimage 00ff\naddr lo 127.0.0.1/8\n\
                    addr bond0.200 192.168.200.1/24\naddr veth0@x 10.0.0.1\naddr eth2 fd00:1::1/64\n\
                    addr tun0 fd00:2::1\naddr  \n";
        let answer = read(text).unwrap();
        assert_eq!((answer.bonds[0].0.as_str(), answer.bonds[0].1.as_str()), ("bond0", "eth1"));
        let who = answer.who;
        assert_eq!(who.hostname.unwrap().as_str(), "server-1");
        assert_eq!((who.seed.unwrap().as_str(), who.image.unwrap().as_str()), ("ab12", "00ff"));
        let all: Vec<_> = who.addresses.iter().map(|a| format!("{} {}/{}", a.interface, a.address, a.prefix)).collect();
        let expected = [
            "lo 127.0.0.1/8",
            "bond0.200 192.168.200.1/24",
            "veth0@x 10.0.0.1/32",
            "eth2 fd00:1::1/64",
            "tun0 fd00:2::1/128",
        ];
        assert_eq!(all, expected);
        assert_eq!(read("missing eth1 up with 192.168.1.1/24\n").unwrap().missing.len(), 1);
        let nobody = read("hostname \nseed \nimage \naddr  \n").unwrap();
        assert_eq!(nobody, Answer::default());
    }

    #[test]
    fn malformed_answers_are_rejected_and_quoted_safely() {
        let long = "x".repeat(65);
        let many = "addr lo 127.0.0.1/8\n".repeat(LINES_MAX + 1);
        let huge = "h".repeat(ANSWER_MAX_BYTES + 1);
        for (text, field) in [
            ("\x1b[2J", "the output"),
            ("echo hello", "the output"),
            ("hostname \x1b]0;owned\x07", "hostname"),
            ("hostname a b", "hostname"),
            ("hostname -a", "hostname"),
            ("hostname a..b", "hostname"),
            ("hostname größe", "hostname"),
            ("hostname (none)", "hostname"),
            ("hostname $(reboot)", "hostname"),
            (&format!("hostname {long}"), "hostname"),
            ("hostname a\nhostname b", "hostname"),
            ("seed AB", "seed"),
            ("seed ../../etc", "seed"),
            (&format!("image {}", "a".repeat(65)), "image"),
            ("missing eth9 with anything", "missing item"),
            ("bond bond0 active on eth1 and more", "bond"),
            ("bond bond0 active on a/b", "active interface"),
            ("addr eth1", "addr"),
            ("addr eth1 192.168.1.1/33", "addr"),
            ("addr eth1 192.168.1.1/+8", "addr"),
            ("addr eth1 192.168.1.256/24", "addr"),
            ("addr eth1 fd00::1/129", "addr"),
            ("addr eth1 fd00::1%eth1/64", "addr"),
            ("addr averyveryverylong 10.0.0.1/8", "addr"),
            ("addr a\u{202e}b 10.0.0.1/8", "addr"),
            (&many, "the output"),
            (&huge, "the output"),
        ] {
            let refused = read(text).unwrap_err();
            assert_eq!(refused.field, field, "{text:.80}");
            let shown = refused.to_string();
            assert!(!shown.chars().any(|c| c.is_control() || c == '\u{202e}') && shown.len() < 1000, "{shown}");
        }
        assert_eq!(read(b"hostname \xff").unwrap_err().why, "expected UTF-8 text, got \"hostname \u{fffd}\"");
    }
}
