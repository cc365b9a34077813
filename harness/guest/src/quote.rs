//! Quoting for a POSIX shell.

/// Quotes one word so that a POSIX shell takes it literally, whatever is in it.
///
/// A NUL byte cannot be passed in a command line at all; it is removed.
pub fn quote(word: &str) -> String {
    let word = word.replace('\0', "");
    // `NAME=value` stays bare, so that it can precede a command as an assignment.
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"_-./:=@%+,".contains(&b);
    if !word.is_empty() && word.bytes().all(is_plain) && !word.starts_with('=') {
        return word;
    }
    // shell-words leaves characters bare that bash interprets, such as the braces of `{a,b}`.
    let quoted = shell_words::quote(&word);
    if quoted == word { format!("'{word}'") } else { quoted.into_owned() }
}

#[cfg(test)]
mod tests {
    use super::quote;

    #[test]
    fn plain_words_stay_and_all_others_come_back_from_a_shell_unchanged() {
        assert_eq!(quote("/etc/default/k3s-server"), "/etc/default/k3s-server");
        assert_eq!(quote(""), "''");
        assert_eq!(quote("a\0b"), "ab");
        assert_eq!(quote("{a,b}"), "'{a,b}'");
        for word in [
            "it's",
            "a b",
            "$(reboot)",
            "`id`",
            "a\nb",
            "\"",
            "\\",
            "-rf",
            "*",
            "~root",
            "ä€",
            "'''",
            "=ls",
            "!x;&|<>#",
        ] {
            let out =
                std::process::Command::new("sh").args(["-c", &format!("printf %s {}", quote(word))]).output().unwrap();
            assert_eq!(String::from_utf8(out.stdout).unwrap(), word);
        }
    }
}
