#!/usr/bin/env python3
"""Benchmarks of power cuts at a moment, and of `repeat`.

    ci/bench power-cuts [--runs N]

One run switches a server off and on, and the next cuts its power at a log line in rounds. Two more compare the peak memory of
100 and 1,000 cheap rounds. HARNESS and HARNESS_STANDIN name programs to measure instead of those of ci/build.
"""

import argparse
import json
import sys
import tempfile
from statistics import median
from typing import cast

sys.dont_write_bytecode = True
from runs import Bench, Json

OFF_AND_ON = """  - {name: plain, node: off, on: server-1}
  - {name: plain, node: on, on: server-1}
"""
ROUND = """  - name: round
    repeat: 1
    during: [{node: off, on: server-1, after: {log: cut now}, during: [{run: logger cut now; sleep 1000}]}]
"""
ROUNDS = """name: rounds
profile: simple
nodes: [{{name: web, role: helper, vcpus: 1}}]
steps: [{{repeat: {rounds}, during: [{{host: "true"}}]}}]
"""


def verdict_of(bench: Bench, steps: str) -> Json:
    bench.scenario("cuts", "simple", 1, "without: [settle]\nsteps:\n  - run: sync\n" + steps * bench.runs)
    _, folder, _, _ = bench.run("cuts")
    return cast(Json, json.loads((folder / "verdict.json").read_text()))


def seconds(verdict: Json, name: str) -> list[float]:
    """The times of the steps with this name."""
    return [part["elapsed_ms"] / 1000 for part in verdict["phases"] if part.get("step", "").partition(" ")[2] == name]


def cuts(bench: Bench) -> None:
    # In two scenarios, because one with `after` sets its guests up differently.
    halves = seconds(verdict_of(bench, OFF_AND_ON), "plain")
    plain = [off + on for off, on in zip(halves[::2], halves[1::2])]
    rounds = verdict_of(bench, ROUND)
    bench.ratio("a round with a cut", median(seconds(rounds, "round")), "off and on", median(plain), 1.1)

    def latency_ms(field: str) -> float:
        return float(median(moment[field] for moment in rounds["moments"])) / 1000

    reaction = latency_ms("since_arrival_us")
    reference = f"from its timestamp {latency_ms('since_timestamp_us'):.0f} ms"
    bench.row("from a line's arrival to stopped vCPUs", f"{reaction:.1f} ms", reference, "", "< 20 ms", reaction < 20)


def memory(bench: Bench) -> None:
    def peak_mib(rounds: int) -> float:
        (bench.work / "rounds.yaml").write_text(ROUNDS.format(rounds=rounds))
        return bench.run("rounds")[3] / 1024

    # The first run may build the image.
    peak_mib(1)
    few = peak_mib(100)
    many = peak_mib(1000)
    bench.row("memory of 1,000 rounds", f"{many:.1f} MiB", f"100 rounds {few:.1f} MiB", f"{many / few:.2f}", "<= 1.2", many <= 1.2 * few)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5, help="how often each kind of cut is made (5)")
    args = parser.parse_args()
    # Sockets have short paths.
    with tempfile.TemporaryDirectory(prefix="hb", dir="/tmp") as work:
        bench = Bench(work, args.runs)
        bench.measure("cuts", lambda: cuts(bench))
        bench.measure("memory", lambda: memory(bench))
        bench.table()
        return 1 if bench.unmeasured else 0


if __name__ == "__main__":
    sys.exit(main())
