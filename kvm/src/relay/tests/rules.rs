use super::*;
use crate::relay::shaping::HELD_MAX;
use crate::relay::{Counters, Direction, Kind};

fn three() -> Bench {
    Bench::new(&["x eth1 a", "y eth1 a", "z eth1 b"])
}

/// Who gets a broadcast of each of the three machines.
fn reach(bench: &mut Bench) -> [Vec<usize>; 3] {
    [0, 1, 2].map(|nic| bench.flood(nic, &udp(address(nic), EVERYONE, None, 1, 50)))
}

fn slow(link: Shaping) -> (Bench, u64) {
    let mut bench = three();
    let rule = bench.add(Frames { direction: Direction::Sent, ..Frames::of("x") }, Effect::Slow(link));
    (bench, rule)
}

fn numbered(number: u16, bytes: usize) -> Vec<u8> {
    udp(address(0), address(1), None, number, bytes)
}

#[test]
fn a_partition_keeps_broadcasts_from_its_peers_only() {
    for (direction, expected, dropped) in [
        (Direction::Both, [vec![2], vec![2], vec![0, 1]], 2),
        (Direction::Sent, [vec![2], vec![0, 2], vec![0, 1]], 1),
        (Direction::Received, [vec![1, 2], vec![2], vec![0, 1]], 1),
    ] {
        let mut bench = three();
        let peers = Some(vec!["x".to_owned(), "y".to_owned()]);
        let rule = bench.add(Frames { direction, peers, ..Frames::of("x") }, Effect::Drop);
        assert_eq!(reach(&mut bench), expected, "{direction:?}");
        assert_eq!(bench.relay.rules.counters(rule).dropped, dropped);
        // A DHCP server is nobody's peer.
        assert_eq!(bench.put(port_of(0), &udp(address(99), EVERYONE, None, 67, 300)).len(), 1);
        bench.relay.rules.remove(rule);
        assert_eq!(reach(&mut bench), [vec![1, 2], vec![0, 2], vec![0, 1]]);
    }
}

#[test]
fn rules_select_by_nic_vlan_and_length() {
    let passes = |frames: Frames, nic, vlan, bytes| {
        let mut bench = Bench::new(&["x eth1 a", "x eth2 b"]);
        bench.add(frames, Effect::Drop);
        let frame = udp(address(0), address(1), vlan, 1, bytes);
        let [sent, received] = [guest_of(nic), port_of(nic)].map(|socket| bench.put(socket, &frame).len());
        assert_eq!(sent, received);
        sent == 1
    };
    let eth2 = || Frames { nics: vec!["eth2".to_owned()], ..Frames::of("x") };
    assert!(passes(eth2(), 0, None, 50) && !passes(eth2(), 1, None, 50));
    let of = |kind| Frames { kind, ..Frames::of("x") };
    let by_vlan = |kind| [None, Some(100), Some(200)].map(|vlan| passes(of(kind), 0, vlan, 50));
    assert_eq!(by_vlan(Kind::Vlan(100)), [true, false, true]);
    assert_eq!(by_vlan(Kind::Untagged), [false, true, true]);
    assert_eq!(by_vlan(Kind::Lacp), [true; 3]);
    let mtu = || Frames { longer_than: Some(1400), ..Frames::of("x") };
    for vlan in [None, Some(100)] {
        assert!(passes(mtu(), 0, vlan, 1400) && !passes(mtu(), 0, vlan, 1401));
    }
}

#[test]
fn requests_for_other_addresses_are_only_overheard() {
    let mut bench = three();
    bench.add(
        Frames { overheard_by: Some(vec![[10, 0, 0, 3].into(), [3_u8; 16].into()]), ..Frames::of("x") },
        Effect::Drop,
    );
    let mut passes = |operation: u8, target: &[u8]| {
        let header = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, operation];
        let frame = [&EVERYONE[..], &address(0), &header, &[0; 16], target].concat();
        bench.put(guest_of(0), &frame).len() == 1
    };
    assert!(!passes(1, &[10, 0, 0, 2]));
    assert!(passes(1, &[10, 0, 0, 3]) && passes(2, &[10, 0, 0, 2]) && passes(1, &[10, 0]));
    for (target, expected) in [([2; 16], 0), ([3; 16], 1)] {
        let header = [0x86, 0xdd, 0x60, 0, 0, 0, 0, 24, 58, 255];
        let frame = [&EVERYONE[..], &address(0), &header, &[0; 32], &[135], &[0; 7], &target].concat();
        assert_eq!(bench.put(guest_of(0), &frame).len(), expected);
    }
}

#[test]
fn what_is_not_relayed_is_refused() {
    let relay = three().relay;
    let refused = |frames| relay.scope_of_frames(&[frames]).unwrap_err().to_string();
    let eth2 = Frames { nics: vec!["eth2".to_owned()], ..Frames::of("x") };
    assert_eq!(refused(eth2), "eth2 on x does not pass through the relay");
    let peer = Frames { peers: Some(vec!["w".to_owned()]), ..Frames::of("x") };
    assert_eq!(refused(peer), "the traffic of w does not pass through the relay");
    assert!(relay.scope_of_switches(&["c".to_owned()]).is_err());
}

#[test]
fn lifting_an_inner_rule_leaves_the_outer_one() {
    let mut bench = three();
    let [outer, inner] = [(); 2].map(|()| bench.add(Frames::of("x"), Effect::Drop));
    let frame = numbered(1, 86);
    assert_eq!(bench.put(0, &frame), []);
    assert_eq!(bench.relay.rules.lift(inner), Counters { matched: 1, dropped: 1, ..Counters::default() });
    assert_eq!(bench.put(0, &frame), []);
    assert_eq!(bench.relay.rules.lift(outer).dropped, 2);
    assert_eq!(bench.put(0, &frame).len(), 1);
    let expected = Counters { matched: 2, passed: 1, ..Counters::default() };
    assert_eq!(bench.relay.rules.counters(inner), expected);
}

#[test]
fn a_cut_switch_loses_its_nics_and_its_links() {
    let mut bench = three();
    let (rule, frame) = (bench.cut("a"), numbered(1, 50));
    let passing: Vec<usize> = (0..8).filter(|socket| !bench.put(*socket, &frame).is_empty()).collect();
    assert_eq!(passing, [guest_of(2), port_of(2)]);
    assert_eq!(bench.relay.rules.counters(rule).dropped, 6);
}

#[test]
fn delays_add_up_and_are_measured() {
    let (mut bench, outer) = slow(Shaping { delay: ms(30), ..Shaping::default() });
    let inner = bench.add(Frames::of("x"), Effect::Slow(Shaping { delay: ms(20), ..Shaping::default() }));
    assert_eq!([bench.put(0, &numbered(1, 50)), bench.wait(ms(49))].concat(), []);
    bench.relay.rules.lift(inner);
    assert_eq!(bench.wait(ms(1)), [(1, numbered(1, 50))], "a held frame arrives after the rule is lifted");
    assert_eq!(bench.relay.rules.counters(inner), Counters::default());
    bench.put(0, &numbered(2, 50));
    assert_eq!(bench.wait(ms(30)).len(), 1);
    let counters = bench.relay.rules.counters(outer);
    assert_eq!((counters.delayed, counters.least_delay, counters.greatest_delay), (2, Some(ms(30)), Some(ms(50))));
}

#[test]
fn jitter_varies_the_delay_and_keeps_the_order() {
    let (mut bench, rule) = slow(Shaping { delay: ms(50), jitter: ms(20), ..Shaping::default() });
    let frames: Vec<Vec<u8>> = (0..500).map(|number| numbered(number, 50)).collect();
    let mut sent: Sent = frames.iter().flat_map(|frame| [bench.put(0, frame), bench.wait(ms(15))].concat()).collect();
    sent.extend(bench.wait(ms(70)));
    assert!(sent.iter().map(|(_, frame)| frame).eq(&frames));
    let counters = bench.relay.rules.counters(rule);
    assert!((ms(30)..ms(33)).contains(&counters.least_delay.unwrap()), "{counters:?}");
    assert!((ms(67)..ms(70)).contains(&counters.greatest_delay.unwrap()), "{counters:?}");
}

#[test]
fn the_share_of_lost_frames_is_as_asked() {
    for (loss, expected) in [(0.0, 0..=0), (1e-9, 0..=0), (0.05, 400..=600), (1.0, 10_000..=10_000)] {
        let (mut bench, rule) = slow(Shaping { loss, ..Shaping::default() });
        let lost = (0..10_000).filter(|_| bench.put(0, &numbered(1, 50)).is_empty()).count() as u64;
        assert!(expected.contains(&lost), "{lost}");
        assert_eq!(bench.relay.rules.counters(rule).dropped, lost);
    }
}

/// Which of 200 frames a link with 5% loss loses.
fn lost_with(seed: u64) -> Vec<usize> {
    let mut bench = Bench::with_seed(&["x eth1 a"], seed);
    bench.add(Frames::of("x"), Effect::Slow(Shaping { loss: 0.05, ..Shaping::default() }));
    (0..200).filter(|_| bench.put(0, &numbered(1, 50)).is_empty()).collect()
}

#[test]
fn the_seed_decides_which_frames_are_lost() {
    assert_eq!(lost_with(1), lost_with(1));
    assert_ne!(lost_with(1), lost_with(2));
}

#[test]
fn the_first_loss_comes_at_the_latest_when_the_share_amounts_to_a_frame() {
    let first: Vec<usize> = (0..200).map(|seed| lost_with(seed)[0]).collect();
    assert_eq!((first.iter().min(), first.iter().max()), (Some(&0), Some(&19)));
}

#[test]
fn a_rate_is_kept_and_queues_are_bounded() {
    // Each frame takes one millisecond.
    let (mut bench, rule) = slow(Shaping { bits_per_s: Some(8_000_000), ..Shaping::default() });
    (0..1000).for_each(|number| drop(bench.put(0, &numbered(number, 986))));
    assert_eq!([100, 1000].map(|time| bench.wait(ms(time)).len()), [100, 101]);
    assert_eq!(bench.relay.rules.counters(rule).overflowed, 799);

    let (mut bench, rule) = slow(Shaping { delay: ms(1000), ..Shaping::default() });
    (0..HELD_MAX + 5).for_each(|_| drop(bench.put(0, &numbered(1, 50))));
    assert_eq!((bench.wait(ms(1000)).len(), bench.relay.rules.counters(rule).overflowed), (HELD_MAX, 5));
}
