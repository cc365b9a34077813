//! An ordinary `config.yaml`, an address to join through, and another CNI.

use super::*;
use crate::plan::testing::inputs;
use crate::plan::{Plan, plan};

const NODES: &str = "name: lab\nprofile: simple\nk3s: standin\nnodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: agent-1, role: agent}
  - {name: lb, role: helper, image: haproxy}
";

const CONFIG: &str = r#"# of another site
cluster-init: true
server: https://k3s.example.org:6443
t: s3cret
node-ip: 172.16.0.11
node-name: edge-1
flannel-iface: ens3
cluster-cidr: 10.52.0.0/16
service-cidr: 10.53.0.0/16
cluster-dns: 10.53.0.10
cluster-domain: edge.local
data-dir: /srv/k3s
write-kubeconfig-mode: "0600"
node-label:
disable:
  - servicelb
tls-san+: [k3s.example.org]
kubelet-arg: [node-ip=172.16.0.11, max-pods=50]
"#;

fn with_config(more: &str, config: &[u8]) -> Folder {
    let folder = Folder::new(&format!("{NODES}{more}\n"), None);
    std::fs::write(folder.path().join("scenarios/config.yaml"), config).unwrap();
    folder
}

/// The plan, with the warnings of loading among its own.
fn planned(folder: &Folder) -> Plan {
    let loaded = folder.load().unwrap();
    let mut plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
    plan.warnings.retain(|warning| !warning.contains("vCPU") && !warning.contains("too slow"));
    plan.warnings.extend(loaded.check_for(&loaded.scenario.k3s).unwrap());
    plan
}

fn args(more: &str, node: usize) -> String {
    planned(&with_config(more, CONFIG.as_bytes())).nodes[node].k3s_args.join(" ")
}

#[test]
fn a_config_gives_the_same_flags_whether_pasted_or_named_and_however_it_is_saved() {
    let pasted = planned(&with_config(&format!("k3s_config:\n  {}", CONFIG.replace('\n', "\n  ")), b""));
    let windows = format!("\u{feff}---\n{CONFIG}").replace('\n', "\r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [CONFIG.as_bytes(), windows.as_bytes(), &utf16] {
        let named = planned(&with_config("k3s_config: {from: config.yaml}", saved));
        assert!(named.nodes.iter().map(|node| &node.k3s_args).eq(pasted.nodes.iter().map(|node| &node.k3s_args)));
        assert_eq!(named.warnings, pasted.warnings);
    }
    let replaced = "`cluster-init`, `flannel-iface`, `kubelet-arg: node-ip`, `node-ip`, `node-name`, `server`, `token`";
    assert_eq!(pasted.warnings, [format!("the lab replaces these settings of `k3s_config` with its own: {replaced}")]);
}

#[test]
fn the_plan_says_where_each_flag_comes_from() {
    let more = "k3s_config: {from: config.yaml, kubelet-arg+: [max-pods=60]}\njoin_through: lb";
    let text = planned(&with_config(more, CONFIG.as_bytes())).render_text();
    let flags = text.split("\n\n").filter(|part| part.starts_with("  k3s-")).skip(1);
    insta::assert_snapshot!(flags.collect::<Vec<_>>().join("\n\n"));
    assert!(text.contains("-kernel '<haproxy>/vmlinuz'") && !text.contains("s3cret"), "{text}");
}

#[test]
fn the_users_disable_counts_unless_the_scenario_has_its_own() {
    assert!(args("k3s_config: {from: config.yaml}", 0).contains("--disable servicelb --"));
    assert!(!args("k3s_config: {disable: []}", 0).contains("--disable"));
    assert!(args("k3s_config: {disable: coredns}\nlean: true", 0).contains("--disable coredns,traefik,servicelb --"));
    let own = planned(&with_config("k3s_config: {disable: servicelb}\ndisable: [coredns]", b""));
    assert!(own.nodes[0].k3s_args.join(" ").contains("--disable coredns --"));
    assert_eq!(own.warnings, ["ignoring `disable` in `k3s_config`: the scenario has its own `disable`"]);

    // A file that k3s reads itself cannot take components out of the command line's list.
    let file = "  - {name: server-3, role: server, files: [{path: /etc/rancher/k3s/config.yaml, from: config.yaml}]}";
    let warnings =
        |more: &str| planned(&with_config(&format!("{file}\n{more}"), b"disable: servicelb\ntls-san: a")).warnings;
    assert!(
        matches!(&warnings("")[..], [one] if one.contains("also disables traefik, servicelb, metrics-server by default"))
    );
    assert!(matches!(&warnings("disable: []")[..], [one] if one.starts_with("`disable: servicelb` must be the same")));
}

#[test]
fn an_error_about_an_unknown_key_does_not_show_its_value() {
    let loaded = with_config("k3s_config: {etcd-s3-secretkey: hunter2, tokn: hunter2}", b"").load().unwrap();
    let of_flags = loaded.check_for(&loaded.scenario.k3s).unwrap_err().to_string();
    for error in [of_flags, with_config("tokn: hunter2", b"").refusal()] {
        assert!(error.contains("did you mean `token`?") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn all_errors_of_the_flags_are_reported_at_once() {
    let config = "cluster-cidr: 192.168.0.0/16\nservice-cidr: fd00:43::/112\nrootless: true\ndata-dir: k3s\n\
                  tls-sans: a\nserver: https://192.168.1.100:6443\n";
    let more = "k3s_config: {from: config.yaml}\nk3s_args: [--node-name=a]";
    insta::assert_snapshot!(with_config(more, config.as_bytes()).refusal());

    let loaded = with_config("k3s_config: {tls-sans: a, of-tomorrow: b}", b"").load().unwrap();
    let error = loaded.check_for(&loaded.scenario.k3s).unwrap_err().to_string();
    assert_eq!(error.matches("has no flag").count(), 2, "{error}");
}

#[test]
fn a_lab_with_internet_access_does_not_use_the_services_of_a_site() {
    let site = "etcd-s3: true\nvpn-auth: name=tailscale,joinKey=k\n";
    let planned = |more: &str, config: &str| {
        let plan = planned(&with_config(more, config.as_bytes()));
        let has = |flag| plan.nodes[0].k3s_value(flag).is_some();
        let warns = |text| plan.warnings.iter().any(|warning| warning.contains(text));
        [has("etcd-s3"), has("vpn-auth"), warns("leaving out"), warns("can reach")]
    };
    let from_file = "internet: true\nk3s_config: {from: config.yaml}";
    assert_eq!(planned(from_file, site), [false, false, true, false]);
    assert_eq!(planned("k3s_config: {from: config.yaml}", site), [true, true, false, false]);
    for in_lab in ["lb:9000", "192.168.1.4"] {
        assert_eq!(
            planned(from_file, &format!("etcd-s3: true\netcd-s3-endpoint: {in_lab}")),
            [true, false, false, false]
        );
    }
    let asked_for = "internet: true\nk3s_config: {from: config.yaml, etcd-s3: true}";
    assert_eq!(planned(asked_for, site), [true, false, true, true]);
    let as_file = "internet: true\nfiles: [{path: /etc/rancher/k3s/config.yaml, from: config.yaml}]";
    assert_eq!(planned(as_file, site), [true, true, false, true]);
    assert_eq!(planned("internet: true\nimage: {disk: a.img}", ""), [false, false, false, true]);
    assert!(of_site("internet: true\nimage: {disk: a.img}", "").0.contains("only after its first boot"));
}

#[test]
fn the_ranges_of_own_images_count_unless_the_scenario_sets_one() {
    assert!(!args("image: {disk: a.img}", 0).contains("-cidr"));
    let own = args("image: {disk: a.img}\nk3s_config: {cluster-cidr: 10.52.0.0/16}", 0);
    assert!(own.contains("--cluster-cidr 10.52.0.0/16") && own.contains("--service-cidr 10.43.0.0/16"), "{own}");
}

#[test]
fn joiners_use_the_address_and_servers_have_it_in_their_certificates() {
    for (address, url, name) in [
        ("192.168.1.100", "https://192.168.1.100:6443", "192.168.1.100"),
        ("192.168.1.4:443", "https://192.168.1.4:443", "192.168.1.4"),
        ("lb:7443", "https://lb:7443", "lb"),
    ] {
        let [first, second, agent] = [0, 1, 2].map(|node| args(&format!("join_through: {address}"), node));
        assert!([&second, &agent].iter().all(|args| args.starts_with(&format!("--server {url} "))), "{agent}");
        assert!([&first, &second].iter().all(|args| args.contains(&format!("--tls-san {name} "))), "{first}");
    }
    let has_address =
        |more| args(&format!("join_through: lb\nk3s_config: {{tls-san: [a]}}\n{more}"), 0).contains("san lb");
    assert_eq!(["", "own_tls_san: true", "expect: {outcome: failure}"].map(has_address), [true, false, false]);
    let refusal = |address| with_config(&format!("join_through: {address}"), b"").refusal();
    insta::assert_snapshot!(["10.9.0.1", "192.168.1.2", "192.168.1.255", "lbb", "lb:0"].map(refusal).join("\n\n"));
}

#[test]
fn a_cluster_forms_without_a_cni_unless_its_files_bring_one() {
    let is_without = |more: &str| planned(&with_config(more, b"flannel-backend: none")).forms_without_cni;
    let manifest = |chart: &str| {
        let content = format!("{{apiVersion: helm.cattle.io/v1, kind: HelmChart, spec: {{chart: {chart}}}}}");
        format!(
            "k3s_config: {{from: config.yaml}}\nfiles: [{{path: {}a.yaml, content: '{content}'}}]",
            ::k3s::paths::MANIFESTS
        )
    };
    assert!(!is_without("") && !is_without(&manifest("cilium")));
    assert!(is_without(&manifest("kube-vip")));
    assert!(is_without("files: [{path: /etc/rancher/k3s/config.yaml, from: config.yaml}]"));
}

#[test]
fn a_folder_brings_its_drop_ins_and_its_other_files() {
    let with = |from: &str| {
        let folder = with_config(&format!("k3s_server_config: {{from: {from}}}"), b"");
        std::fs::create_dir_all(folder.path().join("scenarios/k3s/config.yaml.d")).unwrap();
        for (name, text) in [
            ("config.yaml", "node-label: [a=1]\nkube-apiserver-arg: [audit-policy-file=/etc/rancher/k3s/audit.yaml]"),
            ("config.yaml.d/b.yaml", "node-label+: [b=2]"),
            ("audit.yaml", ""),
            ("k3s.yaml", ""),
        ] {
            std::fs::write(folder.path().join("scenarios/k3s").join(name), text).unwrap();
        }
        let plan = planned(&folder);
        assert!(plan.nodes[1].drop_in().unwrap().contains(r#"node-label+: ["a=1", "b=2"]"#));
        assert!(plan.nodes[2].drop_in().is_none() && plan.nodes[2].files.is_empty());
        (plan.nodes[1].files.iter().map(|file| file.path.clone()).collect::<Vec<_>>(), plan.warnings.len())
    };
    assert_eq!(with("k3s/"), (vec!["/etc/rancher/k3s/audit.yaml".to_owned()], 0));
    assert_eq!(with("k3s/config.yaml"), (Vec::new(), 1));
    assert!(with_config("k3s_config: {from: ..}", b"").refusal().contains("leads outside"));
}

#[test]
fn a_later_key_replaces_an_earlier_one_unless_it_adds() {
    let args = |later: &str| {
        let earlier = "{disable: traefik, node-label: a=1, node-external-dns: a, kubelet-arg: [v=1, max-pods=5]}";
        args(&format!("k3s_config: {earlier}\nk3s_server_config: {later}"), 0)
    };
    for (later, expected) in [
        ("{disable+: servicelb}", "--disable traefik,servicelb "),
        ("{disable: servicelb}", "--disable servicelb "),
        ("{node-external-dns+: b}", "dns a --node-label a=1 --node-external-dns b "),
        ("{node-external-dns: b}", "max-pods=5 --node-label a=1 --node-external-dns b "),
        ("{node-label: b=2}", "--node-label a=1 --node-label b=2 "),
        (
            "{kubelet-arg: [v=2, v=3]}",
            "max-pods=5 --node-external-dns a --node-label a=1 --kubelet-arg v=2 --kubelet-arg v=3 ",
        ),
        ("{}\nk3s_args: [--disable coredns]", "--disable traefik,coredns "),
        ("{}\nk3s_args: [\"--node-label 'b=2 3'\"]", "--node-label b=2 3"),
        (
            "{etcd-s3-folder: 'no', etcd-s3-bucket: 'true', debug: on}",
            "--debug --etcd-s3-bucket true --etcd-s3-folder no ",
        ),
    ] {
        assert!(args(later).contains(expected), "{later}: {}", args(later));
    }
}

#[test]
fn settings_that_would_not_work_as_in_production_are_warned_of() {
    let file = |text: &str| format!("files: [{{path: /etc/rancher/k3s/config.yaml.d/a.yaml, content: '{text}'}}]");
    let cases = [
        "k3s_config: {node-external-ip: 192.168.4.92, node-taint: ['CriticalAddonsOnly=true:NoExecute']}".to_owned(),
        "k3s_config: {docker: true, flannel-backend: vxlann, node-label: [node-role.kubernetes.io/worker=true]}"
            .to_owned(),
        "k3s_config: {from: config.yaml, kubelet-arg: [config=/etc/k.yaml], flannel-conf: /etc/f.json}".to_owned(),
        "k3s_config: {resolv-conf: /etc/r.conf}\nbefore_k3s: [{run: 'true'}]".to_owned(),
        "  - {name: server-3, role: server, k3s_config: {secrets-encryption: true, cluster-domain: edge}}".to_owned(),
        format!(
            "k3s_config: {{snapshotter: native, kubelet-arg: v=1}}\n{}",
            file("{snapshotter: zfs, kubelet-arg: v=2}")
        ),
        file("{tls-san: a, node-ip: 10.0.0.1, node-external-ip: 10.0.0.1}"),
    ];
    let shown = cases.map(|more| {
        let folder = with_config(&more, b"write-kubeconfig-mode: 0644");
        format!("{more}\n=> {}", planned(&folder).warnings.join("\n=> ").replace(folder.path().as_str(), "."))
    });
    insta::assert_snapshot!(shown.join("\n\n"));

    assert!(!args(&file("cluster-cidr: 10.52.0.0/16"), 0).contains("--cluster-cidr"));
    assert!(with_config(&file("cluster-cidr: 192.168.0.0/16"), b"").refusal().contains("overlaps"));
}

#[test]
fn no_error_shows_a_secret() {
    let registries = |text: &str| format!("files: [{{path: /etc/rancher/k3s/registries.yaml, content: \"{text}\"}}]");
    for more in [
        r#"k3s_config: {etcd-s3-secret-key: "a 1234567\a"}"#,
        "k3s_config: {vpn-auth: 1234567.5}",
        "k3s_config: {agent-token: $1234567, rootless: true}",
        "k3s_config:\n  token:\n    - [1234567]",
        "k3s_config:\n  token: '1234567",
        "k3s_config: {from: config.yaml}",
        "k3s_args: [--etcd-s3-secret-key, '1234567']",
        "k3s_args: ['--token 1234567']",
        "token: ' 1234567'",
        "datastore: 'oracle://a:#1234567@b'",
        "environment: LICENSE=1234567",
        "environment:\n  LICENSE: \"1234567\\n\"",
        "environment:\n  LICENSE: \"1234567\\q\"",
        "image: {disk: a.img, login: 'root:1234567'}",
        "image: {disk: a.img, login: {password: -1234567}}",
        "steps: [{run: a, environment: ['1A=1234567']}]",
        "steps: [{k3s: configure, config: {token: \"1234567\\a\"}, expect: {failure: a}}]",
        &registries("configs: {a: {auth: 'me:1234567'}}"),
        &registries("configs: {a: {auth: {password: [1234567]}}}"),
    ] {
        let folder = with_config(more, b"etcd-s3-secret-key: {a: 1234567}");
        let checked = |loaded: Loaded| loaded.check_for(&loaded.scenario.k3s).expect_err(more).to_string();
        let error = folder.load().map_or_else(|error| error.to_string(), checked);
        assert!(!error.contains("1234567"), "{error}");
    }
}

#[test]
fn a_url_cannot_be_applied() {
    let refusal = with_config("steps: [{host: 'true'}, {apply: 'https://example.org/cni.yaml'}]", b"").refusal();
    assert!(refusal.contains("is a URL") && refusal.contains("download it beforehand"), "{refusal}");
}

#[test]
fn an_error_in_a_list_that_has_lost_an_entry_points_at_no_other_entry() {
    let config = b"kubelet-arg:\n  - node-ip=172.16.0.11\n  - \"max-pods=\\a\"\n";
    let error = with_config("k3s_config: {from: config.yaml}", config).load().unwrap_err();
    let error = format!("{error:?}");
    assert!(error.contains("kubelet-arg") && !error.contains("kubelet-arg[0]"), "{error}");
}

/// The warnings and the first server's flags for a site's file.
fn of_site(more: &str, config: &str) -> (String, String) {
    let plan = planned(&with_config(&format!("{more}\nk3s_config: {{from: config.yaml}}"), config.as_bytes()));
    (plan.warnings.join("\n"), plan.nodes[0].k3s_args.join(" "))
}

#[test]
fn only_a_file_has_addresses_of_a_site_which_may_use_the_labs_subnet() {
    let (warnings, flags) = of_site("", "server: https://192.168.1.10:6443\nnode-external-ip: 192.168.1.2");
    assert!(warnings.ends_with("its own: `node-external-ip`, `server`") && !flags.contains("external"), "{warnings}");
    assert!(args("k3s_config: {node-external-ip: 203.0.113.1}", 0).contains("--node-external-ip 203.0.113.1"));
    let own = planned(&with_config("k3s_agent_config: {from: config.yaml}", b"node-external-ip: 192.168.1.3"));
    assert_eq!(own.nodes[2].k3s_value("node-external-ip"), Some("192.168.1.3"));
}

#[test]
fn a_server_gets_the_unknown_keys_of_a_file_where_it_skips_them() {
    let folder = with_config("k3s_server_config: {from: config.yaml}", b"disable-servicelb: true\ntokn: hunter2");
    let plan = planned(&folder);
    assert!(
        plan.warnings[0].contains("config.yaml:1:") && plan.warnings[0].contains("has no flag `disable-servicelb`")
    );
    assert!(plan.nodes[0].drop_in().unwrap().contains("disable-servicelb"));
    assert!(!plan.nodes[0].command_line().concat().contains("disable-servicelb"));
    assert!(!plan.redacted_json().to_string().contains("hunter2") && !plan.render_text().contains("hunter2"));
}

#[test]
fn what_works_in_production_is_accepted_and_what_does_not_is_warned_of() {
    let server = |config: &str| format!("  - {{name: server-3, role: server, k3s_config: {config}}}");
    let registries = "files: [{path: /etc/rancher/k3s/registries.yaml, content: 'configs: {a: {tls: {ca_file: /a}}}'}]";
    for (more, config, expected) in [
        ("", "kube-scheduler-arg: [secure-port=10259]\nresolv-conf: /dev/null", ""),
        ("environment: {K3S_P2P_ENABLE_LATEST: a, K3S_AGENT_HTTP_PROXY_ALLOWED: b}", "", ""),
        (&server("{disable: [traefik]}"), "", ""),
        (&server("{flannel-backend: vxlan, cluster-dns: 10.43.0.10, embedded-registry: false}"), "", ""),
        (&server("{disable: [traefik]}"), "disable: servicelb", "`disable: servicelb` must be the same"),
        (&server("{supervisor-metrics: true}"), "", "`supervisor-metrics` must be the same"),
        ("k3s_agent_config: {write-kubeconfig-mode: '0644'}", "", "not passing `write-kubeconfig-mode` to agents"),
        ("", "etcd-s3-endpoint-ca: /a", "`etcd-s3-endpoint-ca` names /a"),
        ("", "image-credential-provider-config: /a", "`image-credential-provider-config` names /a"),
        (registries, "", "`tls.ca_file` names /a"),
        (
            &(server("{etcd-s3-endpoint: s3.example}") + "\ninternet: true"),
            "{etcd-s3: true, etcd-s3-endpoint: lb}",
            "leaving",
        ),
    ] {
        let (warnings, _) = of_site(more, config);
        assert!(
            warnings.starts_with(expected) && warnings.is_empty() == expected.is_empty(),
            "{more} {config}: {warnings}"
        );
    }
}

#[test]
fn the_lab_sets_none_of_a_group_of_timeouts_if_the_user_sets_one() {
    let config = "kube-controller-arg: [leader-elect-lease-duration=30s]\netcd-arg: [election-timeout=6000]";
    let (_, flags) = of_site("timing: scaled", config);
    assert!(!flags.contains("kube-controller-manager-arg leader") && !flags.contains("heartbeat"), "{flags}");
    assert!(flags.contains("kube-scheduler-arg leader") && flags.contains("node-monitor-grace-period"), "{flags}");
}

#[test]
fn drop_ins_behind_a_link_that_leaves_the_folder_are_refused() {
    for from in ["config.yaml", "."] {
        let folder = with_config(&format!("k3s_config: {{from: {from}}}"), b"");
        std::os::unix::fs::symlink(folder.path(), folder.path().join("scenarios/config.yaml.d")).unwrap();
        let refusal = folder.refusal();
        assert!(refusal.contains("config.yaml.d") && refusal.contains("leads outside"), "{refusal}");
    }
}

#[test]
fn a_removed_backend_is_refused_for_the_versions_without_it() {
    let loaded = with_config("k3s_config: {from: config.yaml}", b"flannel-backend: ipsec").load().unwrap();
    let check = |k3s: &str| loaded.check_for(&k3s.parse().unwrap()).map(|warnings| warnings.len()).ok();
    assert_eq!(["release:v1.26.3+k3s1", "release:v1.27.1+k3s1", "file:k3s"].map(check), [Some(0), None, Some(1)]);
}
