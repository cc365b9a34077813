//! Which parts of k3s's settings are secret.

use std::ops::Range;

use support::text::redact::{REDACTED, is_secret_key};

use crate::flags::is_switch;

/// Where the value of a flag or a variable has secrets, from the last to the first.
#[must_use]
pub fn find(key: &str, value: &str) -> Vec<Range<usize>> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_named = |at: &usize| value[..*at].rsplit(|c| !is_name_char(c)).next().is_some_and(is_secret_key);
    let named = value.match_indices('=').map(|(at, _)| at).find(is_named).map(|at| at + 1);
    let named = if is_secret_key(key) { Some(0) } else { named };
    // It ends at the last `@`: MySQL's driver takes any `/`, `?` or `@` as written. NATS takes a token as the user.
    let in_url = |url: &str| {
        let (user, end) = (url.find("://")? + "://".len(), url.rfind('@')?);
        Some(url.get(user..end)?.find(':').map_or(user, |colon| user + colon + 1)..end)
    };
    let end = |start: usize| value[start..].find('&').filter(|_| value[..start].contains('?')).map(|at| start + at);
    let all = named.map(|start| start..end(start).unwrap_or(value.len())).into_iter();
    all.chain(in_url(&value[..named.unwrap_or(value.len())])).filter(|range| !range.is_empty()).collect()
}

/// A value without its secrets, however short they are.
#[must_use]
pub fn hide(key: &str, value: &str) -> String {
    let mut shown = value.to_owned();
    find(key, value).into_iter().for_each(|range| shown.replace_range(range, REDACTED));
    shown
}

/// Like [`hide`], for a flag. An unknown one may be a misspelt secret.
#[must_use]
pub fn hide_flag(flag: &str, value: &str) -> String {
    if is_switch(flag).is_some() { hide(flag, value) } else { REDACTED.to_owned() }
}

/// Like [`hide_flag`], for a command line. A placeholder such as `${TOKEN}` stays.
pub fn hide_args<'a>(args: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut last = "";
    let shown = |arg: &'a str| match (std::mem::replace(&mut last, arg), arg.split_once('=')) {
        (_, Some((flag, value))) if flag.starts_with("--") => format!("{flag}={}", hide_flag(&flag[2..], value)),
        _ if arg.starts_with("--") || arg.starts_with("${") => arg.to_owned(),
        (flag, _) => flag.strip_prefix("--").map_or_else(|| hide("", arg), |flag| hide_flag(flag, arg)),
    };
    args.into_iter().map(shown).collect()
}

/// Hides the secrets in a line of a configuration file or an environment file, or in a command line.
#[must_use]
pub fn hide_line(line: &str) -> String {
    match line.split_once(": ").filter(|(key, _)| !key.trim().contains(' ')) {
        Some((key, value)) => format!("{key}: {}", hide_flag(key.trim_matches([' ', '"', '+']), value)),
        None => hide_args(line.split(' ')).join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_part_of_a_value_is_hidden() {
        for (flag, form) in [
            ("datastore-endpoint", "mysql://k3s:*@tcp(db:3306)/k3s"),
            ("datastore-endpoint", "postgres://db:5432/k3s?user=k3s&password=*&sslmode=disable"),
            ("datastore-endpoint", "nats://*@db"),
            ("kube-apiserver-arg", "oidc-client-secret=*"),
            ("etcd-s3-secret-key", "*"),
            ("tokn", "*"),
            ("node-label", "zone=a"),
        ] {
            for secret in ["a", "ab/cd+ef", "ab@cd?e=f", "ü #"] {
                assert_eq!(hide_flag(flag, &form.replace('*', secret)), form.replace('*', REDACTED));
            }
            for line in [format!("  {flag}: {form}"), format!("k3s server --{flag} {form} --debug")] {
                assert_eq!(hide_line(&line.replace('*', "a/b")), line.replace('*', REDACTED));
            }
        }
    }
}
