//! The tutorial's example as it is shipped. Its images come from an imitation of Docker Hub.

use serde_json::Value;

use super::*;

fn run(pods: &Pods, scenario: &str, options: &[&str]) -> Run {
    pods.bench.write("cluster.yaml", scenario);
    pods.bench.write("app.yaml", APP);
    let mut command = pods.harness(&["run", "./cluster.yaml", "--k3s", "standin", "--format", "plain"]);
    let run = pods.bench.finish(command.args(options));
    run.assert_exit(0);
    run.assert_said(&[", resolution "]);
    run
}

fn downloaded_bytes(run: &Run) -> u64 {
    run.json("images.json")["downloaded_bytes"].as_u64().unwrap()
}

/// When the Deployment became available.
fn available_s(run: &Run) -> u64 {
    let is_wait = |event: &Value| {
        event["event"]["phase-finished"]["step"].as_str().is_some_and(|step| step.contains("wait deployment/"))
    };
    run.events().into_iter().find(is_wait).unwrap()["elapsed_ms"].as_u64().unwrap() / 1000
}

#[test]
fn it_runs_cold_and_warm_and_from_the_cache_while_the_registry_answers_429() {
    let pods = Pods::with(Bench::new().with_own_cache(), Registry::hub());
    let [cold, warm] = [(); 2].map(|()| run(&pods, EXAMPLE, &["--warm"]));
    warm.assert_said(&["resuming machines"]);
    assert_ne!(downloaded_bytes(&cold), 0);
    assert_eq!(downloaded_bytes(&warm), 0);

    let (_, limit_file) = pods.registry.variables.iter().find(|(name, _)| *name == "REGISTRY_LIMIT_FILE").unwrap();
    std::fs::write(limit_file, "").unwrap();
    run(&pods, EXAMPLE, &["--warm"]).assert_said(&["using its last known digest", "429 Too Many Requests"]);
    for (name, run) in [("cold", &cold), ("warm", &warm)] {
        println!("{name}: the Deployment was available after {} s of {} s", available_s(run), run.elapsed.as_secs());
    }
}

#[test]
fn it_runs_on_an_lacp_bond() {
    let scenario = EXAMPLE.replace("\nprofile: bonding-vlans ", "\nprofile: lacp-vlans ");
    assert_ne!(scenario, EXAMPLE);
    run(&Pods::with(Bench::new(), Registry::hub()), &scenario, &[]);
}

#[test]
fn a_pod_reaches_the_internet_and_the_app_outlasts_the_uplink() {
    const POD_DOWNLOADS: &str = r#"
  - name: a pod downloads a file
    run: >-
      k3s kubectl run get --image busybox:1.37 --restart Never --overrides '{"spec": {"dnsPolicy": "Default"}}'
      -- sh -c 'wget -O - http://files.example/ | grep outside && ! wget http://intranet.example/'
  - {wait: pod/get, for: '{.status.phase}=Succeeded', within: 3m}
  - uplink: off
    during: [{run: 'curl -sS http://127.0.0.1:25000/v2/', expect: {failure: 'curl: (5'}}]
"#;
    let mut pods = Pods::new();
    output_of(&mut pods.harness(&["image", "build", "--k3s", "standin"]));
    crate::internet::outside::enter(&pods.bench);
    pods.registry = Registry::mirror();
    pods.bench.write("app.yaml", APP);
    pods.bench
        .write("uplink.yaml", &[include_str!("../../../../scenarios/example/uplink.yaml"), POD_DOWNLOADS].concat());
    let run = pods.bench.finish(&mut pods.harness(&["run", "./uplink.yaml", "--k3s", "standin", "--format", "plain"]));
    run.assert_exit(0);
    run.assert_said(&["to the registry mirror dropped", "to the internet let through"]);
}
