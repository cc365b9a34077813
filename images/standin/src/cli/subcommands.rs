//! Parses `etcd-snapshot`, `token` and `certificate rotate`, which have their own flags in addition to a server's.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CliError, Command, SnapshotCommand, local, read};
use crate::flags::{self, FlagError};
use crate::join_tokens::TokenCommand;
use crate::timing::go_duration;

/// Parses `etcd-snapshot`, which has its own flags in addition to a server's.
pub(super) fn snapshot(args: &[String]) -> Result<Command, CliError> {
    let (verb, rest) = match args.split_first() {
        Some((verb, rest)) if !verb.starts_with('-') => (verb.as_str(), rest),
        // Without a verb k3s takes a snapshot.
        _ => ("save", args),
    };
    let (mut name, mut operands, mut flags) = ("on-demand".to_owned(), Vec::new(), Vec::new());
    let mut rest = rest.iter();
    while let Some(arg) = rest.next() {
        if let Some(value) = arg.strip_prefix("--name=") {
            value.clone_into(&mut name);
        } else if arg == "--name" {
            name.clone_from(rest.next().ok_or_else(|| FlagError::NeedsArgument("name".to_owned()))?);
        } else if arg.starts_with('-') {
            // `--dir` is this command's short name of a server's flag.
            flags.push(arg.replacen("--dir", "--etcd-snapshot-dir", 1));
            if !arg.contains('=') && !flags::is_switch(arg.trim_start_matches('-')) {
                flags.extend(rest.next().cloned());
            }
        } else {
            operands.push(arg.clone());
        }
    }
    let command = match verb {
        "save" => SnapshotCommand::Save(name),
        "ls" | "list" | "l" => SnapshotCommand::List,
        "delete" if operands.is_empty() => return Err(CliError::NoSnapshots),
        "delete" => SnapshotCommand::Delete(operands),
        other => return Err(CliError::UnknownCommand(other.to_owned())),
    };
    let values = read(&flags, true)?;
    let short_forms = args.iter().filter(|arg| *arg == "--dir" || arg.starts_with("--dir=")).count();
    if short_forms > 0 && values.all("etcd-snapshot-dir").len() > short_forms {
        return Err(CliError::TwoForms("etcd-snapshot-dir dir"));
    }
    Ok(Command::Snapshot(command, local(&values)?))
}

/// Parses `token`, which has its own flags in addition to a server's.
pub(super) fn token(args: &[String]) -> Result<Command, CliError> {
    let Some((verb, rest)) = args.split_first() else { return Ok(Command::Help) };
    let (mut own, mut operands, mut flags) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut rest = rest.iter();
    while let Some(arg) = rest.next() {
        let (name, value) = arg.split_once('=').map_or((arg.as_str(), None), |(name, value)| (name, Some(value)));
        let known = match name.trim_start_matches('-') {
            _ if !name.starts_with('-') => {
                operands.push(arg.clone());
                continue;
            }
            "t" | "token" => Some("token"),
            name => ["ttl", "description", "new-token"].into_iter().find(|known| *known == name),
        };
        let value = match value {
            Some(value) => value.to_owned(),
            None => rest.next().cloned().ok_or_else(|| FlagError::NeedsArgument(name.to_owned()))?,
        };
        match known {
            Some(known) => drop(own.insert(known, value)),
            None => flags.extend([name.to_owned(), value]),
        }
    }
    let command = match verb.as_str() {
        "create" => {
            let ttl = own.remove("ttl").unwrap_or_else(|| "24h".to_owned());
            let wrong = || CliError::Value { flag: "ttl", value: ttl.clone() };
            let lifetime = if ttl == "0" { Duration::ZERO } else { go_duration(&ttl).ok_or_else(wrong)? };
            let description = own.remove("description").unwrap_or_default();
            TokenCommand::Create { ttl: Some(lifetime).filter(|ttl| !ttl.is_zero()), description }
        }
        "list" => TokenCommand::List,
        "delete" => TokenCommand::Delete(operands),
        "rotate" => {
            let new = own.remove("new-token").ok_or_else(|| FlagError::NeedsArgument("new-token".to_owned()))?;
            TokenCommand::Rotate { old: own.remove("token"), new }
        }
        other => return Err(CliError::UnknownCommand(other.to_owned())),
    };
    Ok(Command::Token(command, local(&read(&flags, true)?)?))
}

/// Parses `certificate rotate`, which has `--service` in addition to a server's flags.
pub(super) fn rotate(args: &[String]) -> Result<Command, CliError> {
    let (mut services, mut flags) = (Vec::new(), Vec::new());
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let (name, value) = arg.split_once('=').map_or((arg.as_str(), None), |(name, value)| (name, Some(value)));
        if matches!(name, "--service" | "-s") {
            let value = value.or_else(|| rest.next().map(String::as_str));
            services.push(value.ok_or_else(|| FlagError::NeedsArgument("service".to_owned()))?.to_owned());
        } else {
            flags.push(arg.clone());
        }
    }
    Ok(Command::Rotate(services, local(&read(&flags, true)?)?))
}
