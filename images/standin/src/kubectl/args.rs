//! The command line of `k3s kubectl`.

use std::time::Duration;

use crate::kubectl::KubectlError;
use crate::timing::go_duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verb {
    /// `get --raw PATH`
    Raw(String),
    Get,
    Apply,
    Delete,
    Wait(Condition),
}

/// What `wait` waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Condition {
    Deleted,
    Created,
    /// A condition with its status.
    Status(String, String),
    /// A JSONPath and the value it must have; without a value, the field only has to exist.
    Field(String, Option<String>),
}

/// A parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) kubeconfig: Option<String>,
    pub(crate) namespace: Option<String>,
    pub(crate) all_namespaces: bool,
    /// The value of `-o`; empty for a table.
    pub(crate) output: String,
    pub(crate) selector: Option<String>,
    pub(crate) field_selector: Option<String>,
    pub(crate) files: Vec<String>,
    /// Kinds and names, as given.
    pub(crate) operands: Vec<String>,
    pub(crate) all: bool,
    pub(crate) ignore_not_found: bool,
    pub(crate) wait: bool,
    pub(crate) server_side: bool,
    pub(crate) timeout: Option<Duration>,
}

fn switch(value: Option<&str>) -> bool {
    value.is_none_or(|v| v != "false")
}

/// Parses a command line. An unknown command or option is refused with a list of the known ones.
pub(crate) fn parse(args: &[String]) -> Result<Request, KubectlError> {
    let mut request = Request {
        verb: Verb::Get,
        kubeconfig: None,
        namespace: None,
        all_namespaces: false,
        output: String::new(),
        selector: None,
        field_selector: None,
        files: Vec::new(),
        operands: Vec::new(),
        all: false,
        ignore_not_found: false,
        wait: true,
        server_side: false,
        timeout: None,
    };
    let (mut raw, mut condition) = (None, None);
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let (name, inline) = match arg.split_once('=') {
            Some((name, value)) if arg.starts_with('-') => (name, Some(value)),
            _ => (arg.as_str(), None),
        };
        let mut value =
            || inline.or_else(|| rest.next().map(String::as_str)).map(str::to_owned).ok_or(KubectlError::Usage);
        match name {
            "--kubeconfig" => request.kubeconfig = Some(value()?),
            "--raw" => raw = Some(value()?),
            "-n" | "--namespace" => request.namespace = Some(value()?),
            "-A" | "--all-namespaces" => request.all_namespaces = switch(inline),
            "-o" | "--output" => request.output = value()?,
            "-l" | "--selector" => request.selector = Some(value()?),
            "--field-selector" => request.field_selector = Some(value()?),
            "-f" | "--filename" => request.files.push(value()?),
            "--all" => request.all = switch(inline),
            "--ignore-not-found" => request.ignore_not_found = switch(inline),
            "--wait" => request.wait = switch(inline),
            "--server-side" => request.server_side = switch(inline),
            // Every apply is forced.
            "--force-conflicts" => {}
            "--timeout" => request.timeout = Some(go_duration(&value()?).ok_or(KubectlError::Usage)?),
            "--for" => condition = Some(read_condition(&value()?).ok_or(KubectlError::Usage)?),
            _ if name.starts_with('-') && name != "-" => return Err(KubectlError::Usage),
            _ => request.operands.push(arg.clone()),
        }
    }
    if request.operands.is_empty() {
        return Err(KubectlError::Usage);
    }
    let verb = request.operands.remove(0);
    request.verb = match (verb.as_str(), raw, condition) {
        ("get", Some(path), None) if path.starts_with('/') && request.operands.is_empty() => Verb::Raw(path),
        ("get", None, None) if !request.operands.is_empty() => Verb::Get,
        ("apply", None, None) if !request.files.is_empty() && request.operands.is_empty() => Verb::Apply,
        ("delete", None, None) if request.files.is_empty() != request.operands.is_empty() => Verb::Delete,
        ("wait", None, Some(condition)) if !request.operands.is_empty() => Verb::Wait(condition),
        _ => return Err(KubectlError::Usage),
    };
    let output = request.output.as_str();
    if !matches!(output, "" | "wide" | "json" | "yaml" | "name") && !output.starts_with("jsonpath=") {
        return Err(KubectlError::Usage);
    }
    Ok(request)
}

/// `delete`, `create`, `condition=NAME[=STATUS]`, `jsonpath='{PATH}'[=VALUE]`
fn read_condition(text: &str) -> Option<Condition> {
    if let Some(path) = text.strip_prefix("jsonpath=") {
        let end = path.rfind('}')? + 1;
        let value = path[end..].trim_start_matches('\'').strip_prefix('=').map(str::to_owned);
        return Some(Condition::Field(path[..end].trim_start_matches('\'').to_owned(), value));
    }
    match text.split_once('=') {
        None if text == "delete" => Some(Condition::Deleted),
        None if text == "create" => Some(Condition::Created),
        Some(("condition", condition)) => {
            let (name, status) = condition.split_once('=').unwrap_or((condition, "True"));
            Some(Condition::Status(name.to_owned(), status.to_owned()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Request, KubectlError> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn commands_it_knows() {
        assert_eq!(parsed("get nodes -o wide").unwrap().output, "wide");
        assert_eq!(parsed("get --raw /readyz?verbose").unwrap().verb, Verb::Raw("/readyz?verbose".into()));
        assert_eq!(parsed("get --raw=/version").unwrap().verb, Verb::Raw("/version".into()));
        let get = parsed("-n demo get deploy/app -l a=b -o jsonpath={.spec.replicas}").unwrap();
        assert_eq!(
            (get.namespace.as_deref(), get.operands.as_slice()),
            (Some("demo"), ["deploy/app".to_owned()].as_slice())
        );
        assert_eq!(parsed("apply -f - --server-side").unwrap().files, ["-"]);
        assert!(!parsed("delete pod x --wait=false").unwrap().wait);
        for line in
            ["get", "", "exec x", "apply", "get pods -o go-template=x", "wait pod/x", "delete", "get pods --watch"]
        {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn conditions_to_wait_for() {
        let wait = |text: &str| parsed(&format!("wait pod/x --timeout=1m --for={text}")).unwrap().verb;
        assert_eq!(wait("delete"), Verb::Wait(Condition::Deleted));
        assert_eq!(wait("condition=Ready"), Verb::Wait(Condition::Status("Ready".into(), "True".into())));
        assert_eq!(wait("condition=Ready=false"), Verb::Wait(Condition::Status("Ready".into(), "false".into())));
        let field = Condition::Field("{.status.phase}".into(), Some("Running".into()));
        assert_eq!(wait("jsonpath={.status.phase}=Running"), Verb::Wait(field.clone()));
        assert_eq!(wait("jsonpath='{.status.phase}'=Running"), Verb::Wait(field));
    }
}
