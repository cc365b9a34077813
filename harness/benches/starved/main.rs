//! Two servers, the second of which joins while starved of CPU: with k3s's default timeouts, and with longer ones.
//!
//! `ci/bench starved` starts it, with the number of runs for each.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on fails")]

#[expect(dead_code, reason = "the VM tests use the rest")]
#[path = "../../tests/vm/lab.rs"]
mod lab;
mod starver;

use crate::lab::Bench;
use crate::starver::{Ended, K3s};

fn main() {
    // `cargo test --benches` starts this without arguments: there is nothing to test.
    let Some(runs) = std::env::args().nth(1).and_then(|runs| runs.parse::<u32>().ok()) else { return };
    let (bench, k3s) = (Bench::new(), K3s::wanted());
    let arms = [("k3s's own time-outs", "plain", "off"), ("scaled time-outs", "patient", "scaled")];
    let rows = arms.map(|(arm, name, timing)| {
        let more = format!("image: {}\ntiming: {timing}\n", k3s.image);
        let ended: Vec<Ended> = (0..runs).map(|_| k3s.run_starved(&bench, name, 2, &more)).collect();
        let count = |which: &dyn Fn(&Ended) -> bool| ended.iter().filter(|ended| which(ended)).count();
        let (formed, stayed) = (count(&|ended| ended.code == Some(0)), count(&|ended| ended.exits == 0));
        let (exits, named) = (ended.iter().map(|ended| ended.exits).sum::<usize>(), count(&Ended::names_fm_1));
        format!("| {arm:<20} | {runs:>4} | {formed:>6} | {stayed:>14} | {exits:>5} | {named:>10} |")
    });
    println!("| {:<20} | runs | formed | k3s never left | exits | FM-1 named |", "arm");
    println!("|{:-<22}|-----:|-------:|---------------:|------:|-----------:|", "");
    rows.iter().for_each(|row| println!("{row}"));
}
