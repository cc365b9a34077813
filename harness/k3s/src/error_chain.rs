//! Finds the cause in the errors of the kubelet and containerd, which wrap it in a dozen `failed to …: `.

/// A part with at most this many words, such as `permission denied`, needs the part before it.
const TERSE_WORDS_MAX: usize = 5;

/// The end of an error message, from after the last part that only says what has failed.
#[must_use]
pub fn root_cause(message: &str) -> &str {
    // gRPC appends the name of its status code.
    let message = message.trim().trim_end_matches(": unknown");
    let starts = part_starts(message);
    let is_wrapper =
        |part: &str| ["failed", "error", "unable to"].iter().any(|word| part.to_lowercase().contains(word));

    let mut from = starts[starts.len() - 1];
    for &start in starts.iter().rev().skip(1) {
        let is_terse = message[from..].split(' ').count() <= TERSE_WORDS_MAX;
        if !is_terse && is_wrapper(&message[start..from]) {
            break;
        }
        from = start;
    }
    &message[from..]
}

/// Where the parts begin. A colon in parentheses separates none.
fn part_starts(message: &str) -> Vec<usize> {
    let mut starts = vec![0];
    let mut depth = 0_usize;
    for (at, character) in message.char_indices() {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ':' if depth == 0 && message[at..].starts_with(": ") => starts.push(at + 2),
            _ => {}
        }
    }
    starts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_kept_with_what_it_is_about() {
        let sandbox = "Failed to create pod sandbox: rpc error: code = Unknown desc = failed to set up sandbox \"9a\"";
        for (wrapper, cause) in [
            ("failed to allocate for range 0", "no IP addresses available in range set: 10.42.1.1-10.42.1.254"),
            ("loadFlannelSubnetEnv failed", "open /run/flannel/subnet.env: no such file or directory"),
            ("unable to get the error (open log.json: no file)", "exec: \"runc\": executable file not found in $PATH"),
            ("plugin failed (add)", "failed to set bridge addr: permission denied"),
        ] {
            assert_eq!(root_cause(&format!("{sandbox}: {wrapper}: {cause}: unknown")), cause);
        }
        for whole in ["", "not ready", "0/2 nodes are available: 2 node(s) had untolerated taint(s)"] {
            assert_eq!(root_cause(whole), whole);
        }
    }
}
