//! Tests of the blame on a host that has cores to spare, but whose guests are too slow for k3s.

use crate::classifier::{EXIT, LEADER_LOST, Run, id};
use verdict::{Blame, Context, Health, HostFacts, Phase, VmFacts};

const SLOW_ETCD: &str = r#"{"level":"warn","msg":"apply request took too long","took":"6.166132872s"}"#;
const LATE_ANSWER: &str =
    r#"level=info msg="Waiting to retrieve kube-proxy configuration; server is not ready: context deadline exceeded""#;

/// A failed run on an otherwise idle host, whose server has used `cpu_got_pct` of one core.
fn context(is_too_slow: bool, vcpus: u32, cpu_got_pct: f64) -> Context {
    let too_slow = is_too_slow.then(|| "this host is too slow for a k3s server".to_owned());
    let server = VmFacts { name: "server-1".into(), vcpus, cpu_wait_pct: Some(2.0), cpu_got_pct: Some(cpu_got_pct) };
    Context {
        health: Health::Failed,
        phase: Some(Phase::Verify),
        blame: Some(Blame::Product),
        host: Some(HostFacts { cpu_pressure_some_avg10: Some(10.0), too_slow, ..HostFacts::default() }),
        vms: vec![server],
        ..Context::default()
    }
}

#[test]
fn an_overloaded_server_is_blamed_on_the_environment_only_if_it_is_busy_on_a_slow_host() {
    let mut run = Run::new();
    for minute in 0..6 {
        run.log(60 * minute, "server-1", SLOW_ETCD);
        run.log(60 * minute + 20, "agent-1", LATE_ANSWER);
    }

    let verdict = run.classifier.conclude(&context(true, 1, 96.0));
    assert_eq!((id(&verdict), verdict.attribution), (None, Some(Blame::Environment)), "{verdict}");
    assert!(verdict.reason.contains("server-1 was busy for 96 % of the run"), "{verdict}");
    assert!(verdict.remedy[0].starts_with("use a faster host"), "{verdict}");

    for other in [context(false, 1, 96.0), context(true, 1, 40.0), context(true, 2, 96.0)] {
        let verdict = run.classifier.conclude(&other);
        assert!(verdict.reason.starts_with("a server was overloaded"), "{verdict}");
        assert_eq!(verdict.attribution, None, "{verdict}");
    }
}

#[test]
fn a_lost_lease_is_blamed_on_the_environment_only_if_a_node_is_busy_on_a_slow_host() {
    let mut run = Run::new();
    run.log(0, "server-1", LEADER_LOST);
    run.log(1, "server-1", "F1121 02:44:00.872970       1 server.go:205] leaderelection lost");
    run.log(2, "server-1", EXIT);
    let blame = |context: Context| run.classifier.conclude(&context).attribution;

    assert_eq!(blame(context(true, 1, 96.0)), Some(Blame::Environment));
    assert_eq!(blame(context(false, 1, 96.0)), Some(Blame::Product));
    assert_eq!(blame(context(true, 1, 40.0)), Some(Blame::Product));
}

#[test]
fn a_slow_host_is_not_blamed_for_a_stuck_cpu_or_for_an_unknown_failure() {
    let mut run = Run::new();
    let context = context(true, 1, 96.0);
    assert_eq!(run.classifier.conclude(&context).attribution, None);

    run.log(0, "server-1", "watchdog: BUG: soft lockup - CPU#0 stuck for 22s! [k3s-server:632]");
    let stuck = run.classifier.conclude(&context);
    assert!(stuck.reason.starts_with("guest CPUs were stuck"), "{stuck}");
    assert_eq!(stuck.attribution, None, "{stuck}");
}
