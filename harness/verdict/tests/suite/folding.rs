//! Tests that folding repeated lines never changes what they say.

use std::collections::BTreeMap;

use crate::logs;
use verdict::{Catalogue, Verdict};

fn diagnose(catalogue: &Catalogue, log: &str) -> Verdict {
    logs::diagnose(catalogue, &[("job.log".to_owned(), log.as_bytes().to_vec())])
}

/// Forms of lines. `N` is a fact that keeps lines apart; `C` is a counter, `D` a duration and `T` a time.
const FORMS: [&str; 12] = [
    "2: ens18: <UP> mtu N000 qdisc fq",
    "link/ether 52:54:00:00:12:0N brd ff:ff:ff:ff:ff:ff",
    "64 bytes from 10.0.0.N : icmp_seq=C ttl=64 time=C ms",
    "probe of node-N failed after D",
    "attempt C : dial tcp [fd00::N]:6443: refused",
    "try 10.0.N.1 again in D",
    "E0311 T 7 main.go:22] port 808N is closed",
    "device 0000:00:0N.0 gone at T",
    "web-0 N/9 ready for D",
    "sent 3, N0% lost",
    "exit status N after C seconds",
    "entry N of v1.3N.2 has count N",
];

/// A line of one form, with the sizes of the parts that may vary, by the index of their word.
fn generate(form: &str, random: &mut fastrand::Rng) -> (String, BTreeMap<usize, u32>) {
    let mut sizes = BTreeMap::new();
    let mut words = Vec::new();
    for (at, word) in form.split(' ').enumerate() {
        let size = random.u32(1..60);
        let text = match word.chars().last() {
            Some('C') => word.replace('C', &size.to_string()),
            Some('D') if size < 30 => format!("{}ms", size * 30),
            Some('D') => format!("{}s", size - 29),
            Some('T') => format!("07:15:{size:02}.000100"),
            _ => word.replace('N', &random.u8(1..3).to_string()),
        };
        sizes.extend(word.ends_with(['C', 'D', 'T']).then_some((at, size)));
        words.push(text);
    }
    (words.join(" "), sizes)
}

#[test]
fn every_word_of_a_folded_line_was_in_each_of_its_lines_or_is_their_range() {
    let catalogue = logs::catalogue();
    let mut random = fastrand::Rng::with_seed(50);
    let mut ranges = 0;
    for _ in 0..200 {
        let form = FORMS[random.usize(..FORMS.len())];
        let lines: Vec<_> = (0..random.usize(2..=9)).map(|_| generate(form, &mut random)).collect();
        let log = lines.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join("\n");
        let word = |line: usize, at: usize| lines[line].0.split(' ').nth(at).unwrap();
        let shown = diagnose(&catalogue, &log).last_words.unwrap().lines;
        assert_eq!(shown.iter().map(|line| line.count).sum::<u64>(), lines.len() as u64, "{log}\n{shown:#?}");
        for folded in shown {
            let last = usize::try_from(folded.line).unwrap() - 1;
            let facts: Vec<usize> = (0..form.split(' ').count()).filter(|at| !lines[last].1.contains_key(at)).collect();
            let same = |line: &usize| facts.iter().all(|&at| word(*line, at) == word(last, at));
            let group: Vec<usize> = (0..lines.len()).filter(same).collect();
            assert_eq!(folded.count, group.len() as u64, "{log}\n{folded:?}");
            for (at, shown) in folded.text.split(' ').enumerate() {
                let size = |line: &&usize| lines[**line].1.get(&at);
                let (low, high) = (group.iter().min_by_key(size).unwrap(), group.iter().max_by_key(size).unwrap());
                let (low, high) = (word(*low, at), word(*high, at));
                let range = format!("{low}..{}", high.rsplit('=').next().unwrap());
                assert_eq!(shown, if low == high { low } else { &range }, "{log}\n{folded:?}");
                ranges += usize::from(low != high);
            }
        }
    }
    assert!(ranges > 100, "only {ranges} ranges were tested");
}

#[test]
fn noise_is_left_out_and_repeats_are_counted() {
    let round =
        |n| format!("Received {n} of 58322811 (71.9%), 39.9 MBs/sec\ngoroutine {n} [running]:\nattempt {n}: refused\n");
    let log = (0..50).map(round).collect::<Vec<_>>().concat() + "the end\n";
    let lines = diagnose(&logs::catalogue(), &log).last_words.unwrap().lines;
    let lines: Vec<_> = lines.iter().map(|line| (line.line, line.count, line.text.as_str())).collect();
    assert_eq!(lines, [(150, 50, "attempt 0..49: refused"), (151, 1, "the end")]);
}

#[test]
fn many_similar_lines_do_not_displace_the_others() {
    let flood = (0..40).map(|n| format!("error: no answer from 10.0.0.{n}\n"));
    let log = format!("the switch refused the trunk\n{}", flood.collect::<Vec<_>>().concat());
    let verdict = diagnose(&logs::catalogue(), &log);
    assert!(
        logs::read(&verdict).contains("refused the trunk") && !logs::read(&verdict).contains("times)"),
        "{verdict}"
    );
}

#[test]
fn the_json_has_both_values_wherever_the_odd_one_stands() {
    let catalogue = logs::catalogue();
    for odd in 0..5 {
        let link = |n| format!("2: ens3: <UP> mtu {} state UP\n", if n == odd { 1400 } else { 1500 });
        let links = (0..5).map(link).collect::<Vec<_>>().concat();
        let stall = "Unable to connect to the server: net/http: TLS handshake timeout\n";
        for log in [format!("{links}{stall}"), format!("{stall}{links}")] {
            let verdict = diagnose(&catalogue, &log);
            assert_eq!(logs::answer(&verdict), "MTU-OFFLOAD", "{verdict}");
            for text in [serde_json::to_string(&verdict).unwrap(), logs::read(&verdict)] {
                assert!(text.contains("mtu 1400") && text.contains("mtu 1500"), "{log}\n{text}");
            }
        }
    }
}
