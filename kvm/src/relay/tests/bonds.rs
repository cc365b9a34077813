use std::collections::BTreeSet;

use super::*;
use crate::relay::Kind;
use crate::relay::bond::ADDRESSES_MAX;
use crate::relay::lacp::{COLLECTING, DISTRIBUTING, IN_SYNC, Message, Party};

const IN_USE: u8 = IN_SYNC | COLLECTING | DISTRIBUTING;
/// The NIC of the machine without a bond.
const OTHER: usize = 2;

/// The LACP messages among these frames that go to a NIC.
fn messages(sent: &Sent, nic: usize) -> Vec<Message> {
    let frames = sent.iter().filter(|(socket, _)| *socket == guest_of(nic));
    frames.filter_map(|(_, bytes)| Message::read(&Frame::read(bytes).filter(Frame::is_lacp)?)).collect()
}

fn say(bench: &mut Bench, nic: usize, state: u8, partner: Party) -> Sent {
    bench.put(guest_of(nic), &Message { actor: Party { identity: [nic as u8 + 1; 14], state }, partner }.write())
}

/// Negotiates as a guest does. Returns what the relay has sent; nothing if it does not answer.
fn negotiate(bench: &mut Bench, nic: usize) -> Sent {
    let first = say(bench, nic, 0, Party::default());
    let Some(answer) = messages(&first, nic).pop() else { return Vec::new() };
    [first, say(bench, nic, IN_USE, answer.actor)].concat()
}

fn unconnected() -> Bench {
    Bench::new(&["x eth1 a lacp", "x eth2 b lacp", "y eth1 a"])
}

/// A machine `x` whose bond is up, and a machine `y` without one.
pub(super) fn aggregated() -> Bench {
    let mut bench = unconnected();
    negotiate(&mut bench, 0);
    negotiate(&mut bench, 1);
    bench
}

fn state(bench: &Bench) -> Vec<bool> {
    bench.relay.members("x").iter().map(|member| member.is_aggregated).collect()
}

/// The members on which `x` gets many flows. Linux chooses even ports.
fn used(bench: &mut Bench) -> BTreeSet<usize> {
    let flow = |port: u16| {
        let reached = bench.flood(OTHER, &udp(address(OTHER), address(0), Some(200), 40_000 + 2 * port, 50));
        assert_eq!(reached.len(), 1, "each frame arrives once");
        reached[0]
    };
    (0..16).map(flow).collect()
}

/// The switch ports that the announcements among these frames go to, with their sources and VLANs.
fn announced(sent: &Sent) -> Vec<(usize, Address, Option<u16>)> {
    let to_switches = sent.iter().filter(|(socket, _)| socket % 2 == 1);
    let frames = to_switches.map(|(socket, bytes)| (*socket, Frame::read(bytes).unwrap()));
    frames.map(|(socket, frame)| (socket, frame.source(), frame.vlan)).collect()
}

#[test]
fn a_message_is_laid_out_as_the_standard_says() {
    let sent = unconnected().wait(Duration::ZERO);
    let frame = &sent[1].1;
    assert_eq!(
        (frame.len(), &frame[..6], &frame[12..18]),
        (124, &[1, 0x80, 0xc2, 0, 0, 2][..], &[0x88, 9, 1, 1, 1, 20][..])
    );
    assert_eq!(frame[18..33], [0x80, 0, 2, 0, 0, 0, 0, 1, 0, 1, 0x80, 0, 0, 2, 0x47], "system, key 1, port 2, state");
    assert_eq!([&frame[36..38], &frame[56..58], &frame[72..74]], [[2, 20], [3, 16], [0, 0]]);
}

#[test]
fn a_resumed_guest_finds_the_same_partner_whatever_else_is_relayed() {
    let partner = |nics: &[&str], nic| messages(&Bench::new(nics).wait(Duration::ZERO), nic)[0].actor;
    let plain = partner(&["x eth2 a lacp", "y eth2 a lacp"], 1);
    assert_eq!(plain, partner(&["x eth1 a", "x eth2 a lacp", "y eth1 a", "y eth2 a lacp"], 3));
}

#[test]
fn nothing_is_forwarded_before_the_negotiation() {
    let mut bench = unconnected();
    bench.wait(Duration::ZERO);
    assert_eq!(bench.flood(0, &udp(address(0), EVERYONE, None, 1, 50)), [0; 0]);
    // The guest claims to be ready, but with another partner.
    say(&mut bench, 0, IN_USE, Party::default());
    assert_eq!(bench.flood(OTHER, &udp(address(OTHER), EVERYONE, None, 1, 50)), [0; 0]);
    assert_eq!(state(&bench), [false, false]);
}

#[test]
fn both_members_carry_traffic_and_nothing_returns_to_the_bond() {
    let mut bench = aggregated();
    assert_eq!((state(&bench), used(&mut bench)), (vec![true, true], [0, 1].into()));
    for nic in [0, 1] {
        assert_eq!(bench.flood(nic, &udp(address(0), EVERYONE, Some(200), 1, 50)), [OTHER]);
    }
    let members = bench.relay.members("x");
    assert_eq!((members[0].sent, members[1].sent, members[0].received + members[1].received), (1, 1, 16));
    assert_eq!(bench.relay.members("y"), []);
}

#[test]
fn two_bonds_of_a_machine_have_their_own_keys_and_switch_ports() {
    let mut bench = Bench::new(&["x eth1 a lacp", "x eth2 a lacp 1", "x eth3 b lacp", "x eth4 b lacp 1"]);
    // An identity is the system's priority and address, the key, and the port's priority and number.
    let keys = [0, 1, 2, 3].map(|nic| messages(&negotiate(&mut bench, nic), nic)[0].actor.identity[9]);
    assert_eq!(keys, [1, 2, 1, 2]);
    assert_eq!(state(&bench), [true; 4]);
    let frame = udp(address(0), EVERYONE, None, 1, 50);
    let ports = [0, 1, 2, 3].map(|nic| bench.put(guest_of(nic), &frame)[0].0);
    assert_eq!(ports, [0, 1, 0, 1].map(port_of));
}

#[test]
fn a_guest_that_agrees_gets_one_message_per_second() {
    let mut bench = unconnected();
    let own = messages(&negotiate(&mut bench, 0), 0).pop().unwrap().actor;
    assert_eq!(own.state & IN_USE, IN_USE);
    for _ in 0..5 {
        assert_eq!(say(&mut bench, 0, IN_USE, own), []);
        assert_eq!(messages(&bench.wait(ms(1000)), 0).len(), 1);
    }
}

#[test]
fn without_its_carrier_a_member_leaves_at_once_and_the_switches_are_told() {
    let mut bench = aggregated();
    for (source, vlan) in [(0, 100), (0, 200), (7, 200)] {
        bench.flood(1, &udp(address(source), EVERYONE, Some(vlan), 1, 50));
    }
    // One address moves to the other machine.
    bench.flood(OTHER, &udp(address(7), EVERYONE, Some(200), 1, 50));
    let on = |nic| [100, 200].map(|vlan| (port_of(nic), address(0), Some(vlan)));
    bench.relay.set_carrier(0, false, bench.now);
    assert_eq!(announced(&bench.wait(Duration::ZERO)), on(1));
    assert_eq!((state(&bench), used(&mut bench)), (vec![false, true], [1].into()));
    assert_eq!(negotiate(&mut bench, 0), []);
    bench.relay.set_carrier(0, true, bench.now);
    assert_eq!(announced(&negotiate(&mut bench, 0)), on(0));
    assert_eq!(used(&mut bench), [0, 1].into());
}

#[test]
fn without_lacp_frames_a_member_leaves_after_three_seconds() {
    let lacp = Frames { nics: vec!["eth1".to_owned()], kind: Kind::Lacp, ..Frames::of("x") };
    for is_switch_cut in [false, true] {
        let mut bench = aggregated();
        let rule = if is_switch_cut { bench.cut("a") } else { bench.add(lacp.clone(), Effect::Drop) };
        bench.wait(ms(2999));
        assert_eq!((negotiate(&mut bench, 0).len(), negotiate(&mut bench, 1).len()), (0, 2));
        assert_eq!(state(&bench), [true, true]);
        bench.wait(ms(1));
        assert_eq!(state(&bench), [false, true]);
        assert_eq!(bench.put(guest_of(1), &udp(address(0), EVERYONE, None, 1, 50))[0].0, port_of(1));
        bench.relay.rules.remove(rule);
        assert_eq!(messages(&bench.wait(ms(1000)), 0)[0].actor.state & IN_USE, 0, "the guest is told");
        negotiate(&mut bench, 0);
        assert_eq!(state(&bench), [true, true]);
    }
}

#[test]
fn the_number_of_announcements_is_bounded() {
    let mut bench = aggregated();
    (0..1000).for_each(|source| drop(bench.put(0, &udp(address(source), EVERYONE, None, 1, 50))));
    bench.relay.set_carrier(0, false, bench.now);
    assert_eq!(announced(&bench.wait(Duration::ZERO)).len(), ADDRESSES_MAX);
}
