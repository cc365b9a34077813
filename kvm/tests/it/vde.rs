//! Real switches, real frames: what a trunk carries, and above all what it does not.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, Error, FRAME_MAX_BYTES, Link, Port, PortSpec, Supervisor, Switch, SwitchSpec};
use nix::sys::signal::Signal;
use tokio::time::timeout;

pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// How long a frame that must come may take. A frame that must not come is not waited for: a later one that must come, on the same path, shows that it was dropped.
pub(crate) const ARRIVES: Duration = Duration::from_secs(5);

/// Plugs this process into a port.
async fn plug(switch: &Switch, port: u16) -> Port {
    Port::plug(switch, port, "a test").await.unwrap()
}

/// The next frame at a port.
async fn at(port: &Port) -> Vec<u8> {
    let mut frame = vec![0; FRAME_MAX_BYTES];
    let length = timeout(ARRIVES, port.receive(&mut frame)).await.unwrap().unwrap();
    frame.truncate(length);
    frame
}

/// A broadcast frame of an experimental type (0x88b5, IEEE 802 local experimental), with an 802.1Q tag or without.
pub(crate) fn frame(vlan: Option<u16>, text: &str) -> Vec<u8> {
    let mut frame = vec![0xff; 6];
    frame.extend([0x52, 0x54, 0, 0, 0, 1]);
    if let Some(vlan) = vlan {
        frame.extend([0x81, 0x00]);
        frame.extend(vlan.to_be_bytes());
    }
    frame.extend([0x88, 0xb5]);
    frame.extend(format!("{text:.<60}").bytes());
    frame
}

pub(crate) fn port(port: u16, native_vlan: Option<u16>, tagged: &[u16]) -> PortSpec {
    PortSpec { port, label: format!("nic {port}"), native_vlan, tagged_vlans: tagged.to_vec() }
}

pub(crate) fn spec(dir: &Utf8Path, name: &str, ports: Vec<PortSpec>) -> SwitchSpec {
    SwitchSpec { name: name.into(), socket_dir: dir.join(name), mgmt_socket: dir.join(format!("{name}.mgmt")), ports }
}

pub(crate) fn temp() -> (tempfile::TempDir, Utf8PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = Utf8PathBuf::from_path_buf(dir.path().to_owned()).unwrap();
    (dir, path)
}

#[tokio::test]
async fn visitors_share_a_port_with_all_vlans() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let switch = Switch::start(spec(&dir, "sw", vec![port(1, Some(0), &[100])]), &sup).await.unwrap();
    let nic = plug(&switch, 1).await;
    // The port stays as it is when its last visitor has left.
    for _ in 0..2 {
        let visitors = [Port::visit(switch.spec()).await.unwrap(), Port::visit(switch.spec()).await.unwrap()];
        for (visitor, vlan) in visitors.iter().zip([None, Some(100)]) {
            visitor.send(&frame(vlan, "question")).await.unwrap();
            assert_eq!(at(&nic).await, frame(vlan, "question"));
            nic.send(&frame(vlan, "answer")).await.unwrap();
            for visitor in &visitors {
                assert_eq!(at(visitor).await, frame(vlan, "answer"));
            }
        }
    }
    switch.verify().await.unwrap();
}

#[tokio::test]
async fn a_trunk_carries_its_vlans_and_nothing_else() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    // VLAN 300 exists on the switch (port 3 has it), but is not on the trunks of ports 1 and 2.
    let ports = vec![port(1, None, &[100, 200]), port(2, None, &[100, 200]), port(3, None, &[300])];
    let switch = Switch::start(spec(&dir, "sw", ports), &sup).await.unwrap();
    let (a, b, c) = (plug(&switch, 1).await, plug(&switch, 2).await, plug(&switch, 3).await);

    a.send(&frame(Some(200), "two hundred")).await.unwrap();
    assert_eq!(at(&b).await, frame(Some(200), "two hundred"));

    for dropped in [Some(300), Some(400), None, Some(0), Some(4095)] {
        a.send(&frame(dropped, "must not arrive")).await.unwrap();
    }
    a.send(&frame(Some(100), "after them")).await.unwrap();
    assert_eq!(at(&b).await, frame(Some(100), "after them"), "nothing of what is not on the trunk came before");

    // Port 3 sends a frame of VLAN 300, which no other port has, and one of VLAN 200, which port 3 does not have:
    // neither arrives. Nor does a frame of VLAN 200 reach port 3.
    c.send(&frame(Some(300), "nobody else is in 300")).await.unwrap();
    c.send(&frame(Some(200), "not on port 3")).await.unwrap();
    a.send(&frame(Some(200), "the end")).await.unwrap();
    assert_eq!(at(&b).await, frame(Some(200), "the end"));
    assert!(timeout(Duration::from_millis(200), at(&c)).await.is_err(), "port 3 got a frame of another VLAN");

    let exit = switch.stop(GRACE).await.unwrap();
    assert!(exit.exit.success(), "{exit}");
    assert!(!dir.join("sw.mgmt").exists() && !dir.join("sw").join("ctl").exists(), "sockets are left");
    assert!(sup.running().is_empty());
}

/// Root in a container may lack the capabilities needed to give a switch a dedicated user.
#[test]
fn root_without_its_capabilities_has_switches_too() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let mut test = std::process::Command::new("setpriv");
    test.args(["--bounding-set=-all", "--inh-caps=-all"]).arg(std::env::current_exe().unwrap());
    let output = test.args(["--exact", "vde::a_trunk_carries_its_vlans_and_nothing_else"]).output().unwrap();
    let printed = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success() && printed.contains("test result: ok. 1 passed"), "{printed}");
}

/// So that a bond's failover takes no longer than the bond itself.
#[tokio::test]
async fn an_address_that_moves_to_another_port_is_found_there_at_once() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let ports = [1, 2, 3].map(|number| port(number, Some(0), &[])).to_vec();
    let switch = Switch::start(spec(&dir, "sw", ports), &sup).await.unwrap();
    let (first, second, peer) = (plug(&switch, 1).await, plug(&switch, 2).await, plug(&switch, 3).await);
    let to_it = |text: &str| {
        let mut frame = frame(None, text);
        // The address that both ports send from. The peer has one of its own.
        frame[..12].copy_from_slice(&[0x52, 0x54, 0, 0, 0, 1, 0x52, 0x54, 0, 0, 0, 2]);
        frame
    };
    for port in [&first, &second, &first] {
        port.send(&frame(None, "here I am")).await.unwrap();
        assert_eq!(at(&peer).await, frame(None, "here I am"));
        peer.send(&to_it("for you")).await.unwrap();
        // Broadcasts arrive first at the other ports.
        let answer = async { while at(port).await != to_it("for you") {} };
        timeout(ARRIVES, answer).await.expect("it went to the port where the address was before");
    }
}

#[tokio::test]
async fn a_native_vlan_is_untagged_on_its_port_and_tagged_on_a_trunk() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let ports = vec![port(1, Some(200), &[]), port(2, None, &[200]), port(3, Some(0), &[]), port(4, Some(0), &[])];
    let switch = Switch::start(spec(&dir, "sw", ports), &sup).await.unwrap();
    let (access, trunk) = (plug(&switch, 1).await, plug(&switch, 2).await);
    access.send(&frame(None, "in by native")).await.unwrap();
    assert_eq!(at(&trunk).await, frame(Some(200), "in by native"));
    trunk.send(&frame(Some(200), "out by native")).await.unwrap();
    assert_eq!(at(&access).await, frame(None, "out by native"));
    // The default VLAN is a network of its own.
    let (x, y) = (plug(&switch, 3).await, plug(&switch, 4).await);
    x.send(&frame(None, "default")).await.unwrap();
    assert_eq!(at(&y).await, frame(None, "default"));
    access.send(&frame(None, "again")).await.unwrap();
    assert_eq!(at(&trunk).await, frame(Some(200), "again"), "and the default VLAN's frame did not come here");
    assert!(sup.shutdown(GRACE).await.is_empty());
}

/// Two switches that are joined by their ports 9, with VLAN 200 on the link.
async fn joined(dir: &Utf8Path, sup: &Supervisor) -> (Switch, Switch, Link) {
    let ports = || vec![port(1, None, &[100, 200]), port(2, None, &[100, 200]), port(9, None, &[200])];
    let left = Switch::start(spec(dir, "left", ports()), sup).await.unwrap();
    let right = Switch::start(spec(dir, "right", ports()), sup).await.unwrap();
    let link = Link::connect((&left, 9), (&right, 9)).await.unwrap();
    (left, right, link)
}

pub(crate) fn signal(switch: &Switch, signal: Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(switch.pid() as i32), signal).unwrap();
}

#[tokio::test]
async fn a_link_carries_the_trunk_between_switches_and_its_end_is_seen() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let (left, right, link) = joined(&dir, &sup).await;
    assert_eq!(link.name(), "left:9-right:9");
    let (a, b) = (plug(&left, 1).await, plug(&right, 1).await);
    a.send(&frame(Some(100), "not on the link")).await.unwrap();
    a.send(&frame(Some(200), "across")).await.unwrap();
    assert_eq!(at(&b).await, frame(Some(200), "across"));
    b.send(&frame(Some(200), "and back")).await.unwrap();
    assert_eq!(at(&a).await, frame(Some(200), "and back"));
    // The longest frame: 1500 bytes of payload after a tagged header.
    let mut full = frame(Some(200), "full");
    full.resize(1518, 0x5a);
    a.send(&full).await.unwrap();
    assert_eq!(at(&b).await, full);

    // Unplugged, it leaves both ports free, and can be plugged in again.
    link.unplug().await;
    assert_eq!(link.ended().await.to_string(), "link left:9-right:9 ended: it was unplugged");
    let link = Link::connect((&left, 9), (&right, 9)).await.unwrap();
    b.send(&frame(Some(200), "again")).await.unwrap();
    assert_eq!(at(&a).await, frame(Some(200), "again"));

    // A switch takes its port away.
    let listing = left.command("port/allprint 9").await.unwrap().concat();
    let endpoint = listing.split("endpoint ID ").nth(1).unwrap().split(' ').next().unwrap();
    left.command(&format!("port/epclose 9 {endpoint}")).await.unwrap();
    let end = timeout(GRACE, link.ended()).await.unwrap();
    assert_eq!(end.why, "the switch closed left:9");

    // One switch dies: it is an event, and so is the end of the link.
    let link = Link::connect((&left, 9), (&right, 9)).await.unwrap();
    signal(&right, Signal::SIGKILL);
    let died = timeout(GRACE, right.died()).await.unwrap();
    assert!(died.to_string().starts_with("switch right killed by signal 9"), "{died}");
    let end = timeout(GRACE, link.ended()).await.unwrap();
    assert!(end.why.contains("right:9"), "{end}");
    assert!(matches!(right.command("showinfo").await, Err(Error::SwitchExited(_))));
    left.command("showinfo").await.unwrap();
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn stopped_switch_blocks_neither_the_other_nor_the_link() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let (left, right, link) = joined(&dir, &sup).await;
    let (a, beside, b) = (plug(&left, 1).await, plug(&left, 2).await, plug(&right, 1).await);
    signal(&right, Signal::SIGSTOP);
    // These are more frames than all sockets on the way to `right` can hold.
    for n in 0..2_000 {
        let sent = frame(Some(200), &n.to_string());
        a.send(&sent).await.unwrap();
        assert_eq!(at(&beside).await, sent);
    }
    left.command("showinfo").await.unwrap();
    signal(&right, Signal::SIGCONT);
    // The frames that were held arrive in order, the others are lost, and the link works again.
    assert_eq!(at(&b).await, frame(Some(200), "0"));
    b.send(&frame(Some(200), "and back")).await.unwrap();
    assert_eq!(at(&a).await, frame(Some(200), "and back"));
    // It can be unplugged with frames on their way.
    signal(&right, Signal::SIGSTOP);
    a.send(&frame(Some(200), "on its way")).await.unwrap();
    timeout(GRACE, link.unplug()).await.unwrap();
    signal(&right, Signal::SIGCONT);
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn in_process_port_carries_frames_and_detects_closing() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let ports = vec![port(1, None, &[100, 200]), port(2, Some(200), &[]), port(3, Some(100), &[])];
    let switch = Switch::start(spec(&dir, "sw", ports), &sup).await.unwrap();
    let own = Port::plug(&switch, 2, "the harness").await.unwrap();
    assert_eq!(own.name(), "sw:2");
    assert_eq!(switch.plugged(2).await.unwrap(), [std::process::id()]);
    switch.verify().await.unwrap();

    // It is on the planned port: VLAN 200 without its tag, and nothing of VLAN 100.
    let trunk = plug(&switch, 1).await;
    trunk.send(&frame(Some(100), "another VLAN")).await.unwrap();
    trunk.send(&frame(Some(200), "to the harness")).await.unwrap();
    assert_eq!(at(&own).await, frame(None, "to the harness"));
    own.send(&frame(None, "and back")).await.unwrap();
    assert_eq!(at(&trunk).await, frame(Some(200), "and back"));

    // This process can hold a port only once. Dropping the port frees it and leaves nothing behind.
    let error = Port::plug(&switch, 2, "again").await.unwrap_err();
    assert!(error.to_string().starts_with("could not create the switch port socket"), "{error}");
    own.send(&frame(None, "still plugged in")).await.unwrap();
    assert_eq!(at(&trunk).await, frame(Some(200), "still plugged in"));
    drop(own);
    timeout(ARRIVES, async { while !switch.plugged(2).await.unwrap().is_empty() {} }).await.unwrap();
    let own = Port::plug(&switch, 2, "the harness").await.unwrap();
    let error = Port::plug(&switch, 9, "nobody").await.unwrap_err();
    assert!(error.to_string().contains("port 9 is not available for nobody: no such port"), "{error}");

    // The switch's death ends a wait for frames at once.
    signal(&switch, Signal::SIGKILL);
    let mut buffer = [0; 64];
    let error = timeout(GRACE, own.receive(&mut buffer)).await.unwrap().unwrap_err();
    assert!(error.to_string().starts_with("switch port sw:2 is closed: "), "{error}");
    assert!(matches!(own.send(&[0; 64]).await, Err(Error::PortClosed { .. })));
    let error = Port::plug(&switch, 3, "too late").await.unwrap_err();
    assert!(matches!(error, Error::SwitchExited(_)), "{error}");
    drop(own);
    drop(trunk);
    // The switch was killed and could not clean up, but this process has removed its own sockets.
    let own = format!(".{}-", std::process::id());
    let left =
        std::fs::read_dir(dir.join("sw")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(left.filter(|name| name.starts_with(&own)).collect::<Vec<_>>(), Vec::<String>::new());
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn errors_include_the_switch_output() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let switch = Switch::start(spec(&dir, "sw", vec![port(1, None, &[4093])]), &sup).await.unwrap();
    let error = switch.command("vlan/create 4094").await.unwrap_err();
    assert_eq!(error.to_string(), "switch sw refused `vlan/create 4094`: 1022 Invalid argument");
    assert!(matches!(switch.command("showinfo\nshutdown").await, Err(Error::SwitchProtocol { .. })));
    // The connection of a failed command is not used again.
    assert!(!switch.command("showinfo").await.unwrap().is_empty());
    // `verify` notices when the trunk is changed later.
    switch.command("vlan/delport 4093 1").await.unwrap();
    assert!(matches!(switch.verify().await, Err(Error::SwitchMismatch { .. })));

    // A second switch on the same sockets is never mistaken for the first.
    let error = Switch::start(spec(&dir, "sw", vec![]), &sup).await.unwrap_err();
    assert!(matches!(error, Error::Io { .. }), "{error}");
    let mut same_dir = spec(&dir, "sw", vec![]);
    same_dir.mgmt_socket = dir.join("other.mgmt");
    let error = Switch::start(same_dir, &sup).await.unwrap_err();
    assert!(matches!(error, Error::Io { .. }), "{error}");
    // A directory that cannot be made.
    let error = Switch::start(spec(&dir.join("missing/deep"), "sw", vec![]), &sup).await.unwrap_err();
    assert!(error.to_string().starts_with("could not create the "), "{error}");
    assert!(sup.shutdown(GRACE).await.is_empty());
}

#[tokio::test]
async fn many_listings_do_not_block_the_switch() {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let ports = (1..=64).map(|n| port(n, None, &[100, 200, 300])).collect();
    let switch = Switch::start(spec(&dir, "sw", ports), &sup).await.unwrap();
    for _ in 0..50 {
        assert!(switch.command("vlan/allprint").await.unwrap().len() > 3 * 64);
    }
    // The answer to a cancelled command does not reach the next caller.
    for _ in 0..20 {
        let _ = timeout(Duration::from_micros(300), switch.command("port/allprint")).await;
        let info = switch.command("port/showinfo").await.unwrap();
        assert_eq!(info[0], "Numports=66");
    }
    assert!(sup.shutdown(GRACE).await.is_empty());
}

/// How many full-size frames per second cross a saturated link between two switches.
async fn frames_a_second(by_vde_plug: bool) -> u32 {
    let (_dir, dir) = temp();
    let sup = Supervisor::new().unwrap();
    let (left, right, link) = joined(&dir, &sup).await;
    let mut _process = None;
    if by_vde_plug {
        link.unplug().await;
        let ends = [&left, &right].map(|switch| format!("vde://{}[9]", switch.spec().socket_dir));
        _process = Some(sup.spawn(CommandSpec::new("vde_plug", "vde_plug").args(ends)).await.unwrap());
    }
    let (from, to) = (plug(&left, 1).await, plug(&right, 1).await);
    let mut full = frame(Some(200), "full");
    full.resize(1518, 0x5a);
    let sending = tokio::spawn(async move { while from.send(&full).await.is_ok() {} });
    let (mut crossed, mut buffer) = (0, [0; FRAME_MAX_BYTES]);
    // The first frame shows that the path works.
    to.receive(&mut buffer).await.unwrap();
    let _ = timeout(Duration::from_secs(1), async {
        while to.receive(&mut buffer).await.is_ok() {
            crossed += 1;
        }
    })
    .await;
    sending.abort();
    assert!(sup.shutdown(GRACE).await.is_empty());
    crossed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark, which needs a vde_plug that takes two addresses"]
async fn a_link_is_about_as_fast_as_vde_plug() {
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..9 {
        for (by_vde_plug, rates) in [false, true].into_iter().zip(&mut rates) {
            rates.push(frames_a_second(by_vde_plug).await);
        }
    }
    let [link, vde_plug] = rates.map(|mut rates| {
        rates.sort_unstable();
        f64::from(rates[rates.len() / 2])
    });
    println!("frames of 1518 bytes in a second: link {link}, vde_plug {vde_plug}, ratio {:.2}", link / vde_plug);
    assert!(link > 0.8 * vde_plug);
}
