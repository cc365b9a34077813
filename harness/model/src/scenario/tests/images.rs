//! Tests of what a scenario says about disk images of the user's own.

use ::k3s::K3sSource;

use super::*;

/// A scenario with these top-level lines, and these further fields of its second node.
fn folder(top: &str, second: &str) -> Folder {
    let nodes = format!("nodes:\n  - {{name: server-1, role: server}}\n  - {{name: second, {second}}}\n");
    Folder::new(&format!("name: lab\nprofile: vlans\n{top}\n{nodes}"), None)
}

/// The error of loading such a scenario and checking it for its own k3s.
fn refusal(top: &str, second: &str) -> String {
    let folder = folder(top, second);
    let error = match folder.load() {
        Ok(loaded) => loaded.check_for(&loaded.scenario.k3s).expect_err("must be refused").to_string(),
        Err(error) => error.to_string(),
    };
    error.replace(folder.path().as_str(), ".")
}

#[test]
fn invalid_images_are_refused() {
    let images = [
        "out/a.wic",
        "{path: a.wic}",
        "{disk: ../a.wic}",
        "{disk: \"\"}",
        "{disk: a.wic, sha256: abc}",
        "{disk: a.wic, firmware: efi}",
        "{disk: a.wic, kernel: vmlinuz}",
        "{disk: a.wic, kernel: /boot/vmlinuz, cmdline: rw}",
        "{disk: a.wic, initrd: initrd}",
        "{disk: a.wic, cmdline: rw}",
        "{disk: a.wic, login: {user: a b}}",
        "{disk: a.wic, login: {key: /root/.ssh/id_ed25519}}",
        "{disk: a.wic, login: {key: {env: HARNESS_MODEL_KEY}}}",
    ];
    let refusals = images.map(|image| refusal(&format!("image: {image}"), "role: agent"));
    insta::assert_snapshot!(refusals.join("\n\n"));
}

#[test]
fn combinations_that_cannot_work_are_refused() {
    let disk = "image: {disk: a.wic}";
    let cases = [
        ("k3s: image", "role: agent, image: {disk: a.wic}"),
        ("network: image", "role: agent"),
        (disk, "role: agent, seed_of: server-1"),
        (&format!("{disk}\nnetwork: image"), "role: agent, vlans: {cluster: 201}"),
        ("", "role: agent, disk_mib: 8192"),
        (disk, "role: agent, extra_disks_mib: [1, 0]"),
        ("", "role: agent, image: other"),
        (&format!("{disk}\nsteps: [{{k3s: upgrade, to: image}}]"), "role: agent"),
        (&format!("{disk}\nk3s: image\nairgap_images: release"), "role: agent"),
        ("", "role: agent, network: image"),
        (disk, "role: agent, network: image, vlans: {cluster: 201}"),
    ];
    insta::assert_snapshot!(cases.map(|(top, second)| refusal(top, second)).join("\n\n"));
}

#[test]
fn a_helper_may_boot_a_recipe_beside_disks_that_do_not_exist_yet() {
    let folder = folder("k3s: image\nimage: disk:out/a.wic", "role: helper, image: debian-k3s");
    let loaded = folder.load().unwrap();
    loaded.check_for(&K3sSource::Image).unwrap();
    let disks: Vec<_> =
        loaded.scenario.own_images().map(|(node, own)| (node.name.as_str(), own.disk.clone())).collect();
    assert_eq!(disks, [("server-1", folder.path().join("scenarios/out/a.wic"))]);
    assert_eq!(loaded.scenario.recipe(), Some("debian-k3s"));
}

#[test]
fn a_link_may_not_lead_out_of_the_folder() {
    let folder = folder("image: {disk: a.wic}", "role: agent");
    std::fs::write(folder.path().join("outside.wic"), "").unwrap();
    std::os::unix::fs::symlink("../outside.wic", folder.path().join("scenarios/a.wic")).unwrap();
    assert!(folder.refusal().contains("the path leads outside ./scenarios"), "{}", folder.refusal());
}

#[test]
fn another_disk_keeps_the_login_but_not_the_digest() {
    let image = format!("image: {{disk: a.wic, sha256: {}, firmware: bios, login: {{user: admin}}}}", "AB".repeat(32));
    let mut loaded = folder(&image, "role: agent").load().unwrap();
    assert_eq!(loaded.scenario.image.own().unwrap().sha256, Some("ab".repeat(32)));
    assert_eq!(loaded.replace_image(&"disk:/b.wic".parse().unwrap()), None);
    let own = loaded.scenario.image.own().unwrap();
    assert_eq!((own.disk.as_str(), &own.sha256, own.firmware), ("/b.wic", &None, Some(Firmware::Bios)));
    assert_eq!(own.login.as_ref().unwrap().user, "admin");
    let image = loaded.scenario.image.clone();
    loaded.scenario.nodes.iter_mut().for_each(|node| node.image = Some(image.clone()));
    assert!(loaded.replace_image(&"disk:/c.wic".parse().unwrap()).unwrap().contains("disk:/c.wic is not used"));
}

#[test]
fn secrets_come_from_files_and_variables_and_are_never_shown() {
    let folder = folder("image: {disk: a.wic, login: {key: id, password: {env: PASS}}}", "role: agent");
    let mut scenario = folder.load().unwrap().scenario;
    let mut read = |password: Option<&str>| {
        let login = scenario.own_images_mut().next().unwrap().login.as_mut().unwrap();
        login
            .read_secrets(|name| password.filter(|_| name == "PASS").map(str::to_owned))
            .map(|()| login.secrets.clone())
    };
    assert!(read(Some("x")).unwrap_err().contains("scenarios/id, the SSH key of root"));
    let write = |text: &str| std::fs::write(folder.path().join("scenarios/id"), text).unwrap();
    write("ssh-ed25519 AAAA");
    assert!(read(Some("x")).unwrap_err().contains("is not a private key"));
    let key = "-----BEGIN OPENSSH PRIVATE KEY-----\nc2VjcmV0\n";
    write(key);
    assert_eq!(read(None).unwrap_err(), "the login of root needs $PASS, which is not set");
    assert!(read(Some("two\nlines")).unwrap_err().starts_with("the password of root is invalid"));
    let secrets = read(Some("hunter22")).unwrap();
    assert_eq!((secrets.key.as_deref(), secrets.password.as_deref()), (Some(key), Some("hunter22")));
    let plan = crate::plan::plan(&scenario, &folder.load().unwrap().profile, &crate::plan::testing::inputs()).unwrap();
    assert_eq!(plan.nodes[0].own_image.as_ref().unwrap().login.as_ref().unwrap().secrets, secrets);
    let shown = format!("{scenario:?} {plan:?} {} {}", serde_json::to_string(&plan).unwrap(), plan.render_text());
    assert!(!shown.contains("hunter22") && !shown.contains("c2VjcmV0"));
}
