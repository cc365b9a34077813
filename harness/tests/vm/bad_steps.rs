//! Steps that hang, flood their output or break their own connection.

use crate::lab::Bench;
use crate::steps::{STUCK, part};

/// Steps that fail in different ways, and some that only appear to fail.
const MISBEHAVING: &str = r#"
name: misbehaving
profile: simple
debian_defaults: false
settle_ms: 2000
description: steps that misbehave
nodes: [{name: server-1, role: server, vcpus: 1}]
steps:
  - {node: reboot, on: server-1}
  - run: echo words of the failure; exit 3
  - run: echo never
  - {name: hangs, run: "trap '' TERM; sleep 1000 & wait", timeout: 1s, always: true}
  - {name: floods, run: "head -c 10000000 /dev/zero | tr '\\0' 'x'; head -c 400000 /dev/zero | tr '\\0' '\\n'", always: true}
  - {name: kills its way in, run: "pkill -9 -o sshd; pkill -9 sshd; sleep 5", always: true}
  - {name: has to fail, run: "ls /nowhere", expect: {failure: No such file}, always: true}
  - name: hangs here
    host: "echo one > kept.txt; setsid sleep 1000 & echo last words; trap '' TERM; sleep 1000"
    within: 1s
    artifacts: kept.txt
    always: true
  - {name: never good, run: "echo two > /tmp/kept; echo seen; false", within: 2s, artifacts: /tmp/kept, always: true}
  - {name: too long to save, run: "head -c 70000 /dev/zero | tr '\\0' 'x'", save_as: LONG, always: true}
  - {name: closes its pipes, run: "exec >&- 2>&-; sleep 1", always: true}
  - {name: prints 1 GB, host: "head -c 1000000000 <(yes {1..200})", always: true}
  - {apply: stuck.yaml, always: true}
  - {wait: deployment/stuck, for: Available, within: 1s, always: true}
  - {name: starts all the same, k3s: configure, config: {node-label: [step=yes]}, expect: {failure: ""}, always: true}
  - name: k3s finds a file in place of its folder
    run: |
      stuck='rm -rf /var/lib/rancher/k3s/server; touch /var/lib/rancher/k3s/server'
      printf '[Service]\nExecStartPre=/bin/sh -c "%s"\n' "$stuck" >/etc/systemd/system/k3s-server.service.d/30-stuck.conf
      systemctl daemon-reload
    always: true
  - {k3s: restart, always: true}
"#;

mod essential {
    use super::*;

    /// Scripts that hang, print endlessly or kill sshd, and a node that reboots. Each is reported correctly, later steps
    /// with `always` still run, and nothing is left behind.
    #[test]
    fn steps_that_misbehave_are_terminated_and_reported() {
        let bench = Bench::booted();
        bench.write("scenarios/misbehaving.yaml", MISBEHAVING);
        bench.write("scenarios/stuck.yaml", STUCK);
        let run = bench.run("misbehaving", &[]);
        run.assert_exit(1);
        bench.assert_clean();
        let verdict = run.json("verdict.json");
        assert_eq!(verdict["blame"], "product");
        let failure = &verdict["failure"];
        assert_eq!(failure["step"], "2 run echo words of the failure; exit 3");
        assert_eq!(failure["chain"][1], "words of the failure");
        assert_eq!(verdict["context"]["answered"], true, "a starved host is no guess at it");
        let outcomes =
            ["reboot", "2 run", "3 run", "hangs", "floods", "kills", "has to", "hangs here", "apply", "wait"]
                .map(|step| part(&verdict, step)["outcome"].as_str().unwrap().to_owned());
        let expected = ["ok", "failed", "skipped", "failed", "ok", "failed", "ok", "failed", "ok", "failed"];
        assert_eq!(outcomes, expected, "{verdict:#}");
        let note = part(&verdict, "wait")["note"].as_str().unwrap();
        let why = "pod stuck-1 on server-1: no status yet; Failed: no way to the registry; stuck: ";
        assert!(note.contains(why), "{note}");
        for (step, why) in
            [("hangs here", "last words"), ("never good", "seen"), ("too long", "cannot save the output as $LONG")]
        {
            assert!(part(&verdict, step)["note"].as_str().unwrap().contains(why), "{}", part(&verdict, step));
        }
        // A closed output is not the end of a script.
        let silent = part(&verdict, "closes its pipes");
        assert!(silent["outcome"] == "ok" && silent["elapsed_ms"].as_u64().unwrap() >= 1000, "{silent}");
        assert_eq!(part(&verdict, "prints 1 GB")["outcome"], "ok");
        for (file, text) in [("step-8-kept.txt", "one\n"), ("nodes/server-1/step-9-tmp_kept", "two\n")] {
            assert_eq!(std::fs::read_to_string(run.dir.join(file)).unwrap(), text);
        }
        let started = part(&verdict, "starts all the same")["note"].as_str().unwrap();
        assert!(started.contains("k3s started, but was expected to fail"), "{started}");
        // The step does not wait for its deadline.
        let restart = part(&verdict, "k3s restart");
        assert!(
            restart["note"].as_str().unwrap().contains("exited 3 times in a row with the same error"),
            "{restart:#}"
        );
        assert!(part(&verdict, "hangs")["note"].as_str().unwrap().contains("was killed"));
        let log = std::fs::metadata(run.dir.join("nodes/server-1/step-5.log")).unwrap();
        assert!(log.len() < 17 * 1024 * 1024, "{}", log.len());
        let failed = verdict["phases"].as_array().unwrap().iter();
        let failed = failed.filter(|part| part["step"].is_string() && part["outcome"] == "failed").count();
        assert_eq!(run.stdout().matches("\n  also failed in step ").count(), failed - 1, "{}", run.stdout());
    }
}
