#!/usr/bin/env python3
"""Benchmarks of power cuts.

    ci/bench power-cuts [PART…] [--runs N]

    cuts        one run switches a server off and on, and the next cuts its power at a log line in rounds
    memory      the peak memory of 100 and of 1,000 cheap rounds of `repeat`
    recording   `after: any` around 150 synced files, and around ten times as many
    state       a run that boots a state, against a plain boot with the same steps
    points      the peak memory of a recording with 25,000 points at which the power can fail
    search      the README's search, against that of the program that HARNESS_BEFORE names

HARNESS and HARNESS_STANDIN name programs to measure instead of those of ci/build.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from statistics import median
from typing import cast

sys.dont_write_bytecode = True
from runs import ROOT, Bench, Json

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
# Each round commits the file system's journal once, and leaves a file unsynced.
WRITER = """name: writer
profile: simple
nodes: [{{name: web, role: helper, vcpus: 1}}]
steps:
  - on: web
    files:
      - path: /usr/local/bin/write-files
        mode: "0755"
        content: |
          #!/bin/sh -e
          for batch in $(seq "$2"); do
              mkdir -p "/srv/$1/$batch"
              cd "/srv/$1/$batch"
              for round in $(seq 10000 10149); do
                  echo on > "settings-$round"
                  dd if=/dev/urandom of="data-$round" bs=256k count=1 conv=fsync status=none
              done
              sync
          done
  - {{name: warm up, run: write-files first 1, on: web, timeout: 1h}}
  - {{name: unrecorded, run: write-files second 1, on: web, timeout: 1h}}
  - {{node: off, on: web, after: any, during: [{{name: recorded, run: write-files third {batches}, on: web, timeout: 1h}}]}}
  - {{run: "true", on: web}}
"""
# Each synced block is a write and a flush.
OVERWRITER = """name: overwriter
profile: simple
nodes: [{name: web, role: helper, vcpus: 1}]
steps:
  - {run: dd if=/dev/zero of=/srv/data bs=4k count=25000 conv=fsync, on: web}
  - node: off
    on: web
    after: any
    during: [{run: "dd if=/dev/urandom of=/srv/data bs=4k count=25000 iflag=fullblock conv=notrunc oflag=dsync", on: web, timeout: 1h}]
  - {run: "true", on: web}
"""
PLAIN = """name: plain
profile: simple
nodes: [{name: web, role: helper, vcpus: 1}]
steps:
  - {run: "true", on: web}
"""
SHORT = PLAIN.replace("plain", "short").replace("steps:\n", "steps:\n  - {node: off, on: web, after: any, during: [{run: echo on >/srv/a, on: web}]}\n")
DISKS_BUILT = "disks and seeds created"


def read(folder: Path, name: str) -> Json:
    return cast(Json, json.loads((folder / name).read_text()))


def verdict_of(bench: Bench, steps: str) -> Json:
    bench.scenario("cuts", "simple", 1, "without: [settle]\nsteps:\n  - run: sync\n" + steps * bench.runs)
    _, folder, _, _ = bench.run("cuts")
    return read(folder, "verdict.json")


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


def record(bench: Bench, batches: int) -> tuple[Json, Json, float]:
    """The verdict and the recording of a run, and its peak memory in MiB."""
    (bench.work / "writer.yaml").write_text(WRITER.format(batches=batches))
    _, folder, _, peak_kib = bench.run("writer", env={"HARNESS_STATE": "record"})
    return read(folder, "verdict.json"), read(folder, "recording.json"), peak_kib / 1024


def boot_last_state(bench: Bench, recording: Json) -> None:
    disk_mib = []

    def measure_disk(event: Json, folder: Path) -> None:
        if event["event"].get("phase-finished", {}).get("note") == DISKS_BUILT:
            disk_mib.append(sum(disk.stat().st_blocks for disk in bench.lab(folder).glob("*.qcow2")) / 2048)

    state = f"{recording['id']}:{len(recording['states'])}"
    _, folder, _, _ = bench.run("writer", seen=measure_disk, env={"HARNESS_STATE": state})
    parts = [part for part in read(folder, "verdict.json")["phases"] if part["phase"] == "boot"]
    preparing = sum(part["elapsed_ms"] for part in parts if part["note"] == DISKS_BUILT) / 1000
    booting = sum(part["elapsed_ms"] for part in parts if part.get("node")) / 1000
    bench.ratio("preparing the last of its states", preparing, "booting it", booting, 1.0)
    bench.notes.append(f"that state takes {disk_mib[0]:.0f} MiB of a disk of 8 GiB, after {recording['size_bytes'] >> 20} MiB of recorded writes")


def finding(bench: Bench, recordings: list[Json]) -> None:
    name = f"finding the states among {median(one['writes'] for one in recordings):,.0f} writes"
    finding_s, recording_s = (median(one[field] for one in recordings) / 1000 for field in ("choosing_ms", "recording_ms"))
    bench.ratio(name, finding_s, "recording", recording_s, round(max(0.25, 2 / recording_s), 2))


def state_against_plain_boot(bench: Bench) -> None:
    (bench.work / "plain.yaml").write_text(PLAIN)
    (bench.work / "short.yaml").write_text(SHORT)
    short = read(bench.run("short", env={"HARNESS_STATE": "record"})[1], "recording.json")
    finding(bench, [short])

    def run_s(name: str, env: dict[str, str]) -> float:
        return float(read(bench.run(name, env=env)[1], "verdict.json")["elapsed_ms"]) / 1000

    pairs = [(run_s("short", {"HARNESS_STATE": f"{short['id']}:2"}), run_s("plain", {})) for _ in range(bench.runs)]
    bench.ratio("trying a state", median(state for state, _ in pairs), "a plain boot", median(plain for _, plain in pairs), 1.15)


def points(bench: Bench) -> None:
    (bench.work / "overwriter.yaml").write_text(OVERWRITER)
    _, folder, _, peak_kib = bench.run("overwriter", env={"HARNESS_STATE": "record"})
    found = read(folder, "recording.json")
    finding(bench, [found])
    peak_mib = peak_kib / 1024
    bench.row(f"peak memory with {len(found['states']):,} states", f"{peak_mib:.0f} MiB", "", "", "< 200 MiB", peak_mib < 200)


def recording(bench: Bench) -> None:
    usual = [record(bench, 1) for _ in range(bench.runs)]
    recorded = median(seconds(verdict, "node off after any, 1: recorded")[0] for verdict, _, _ in usual)
    unrecorded = median(seconds(verdict, "unrecorded")[0] for verdict, _, _ in usual)
    bench.ratio("a recorded step", recorded, "unrecorded", unrecorded, 1.15)
    finding(bench, [one for _, one, _ in usual])

    _, large, peak_mib = record(bench, 10)
    finding(bench, [large])
    usual_mib = median(peak for _, _, peak in usual)
    bench.row("… its peak memory", f"{peak_mib:.0f} MiB", f"a tenth of the writes {usual_mib:.0f} MiB", "", "< 200 MiB", peak_mib < 200)
    boot_last_state(bench, large)


def search(bench: Bench) -> None:
    if "HARNESS_BEFORE" not in os.environ:
        raise RuntimeError("HARNESS_BEFORE is not set")
    arguments = ["detect", str(ROOT / "scenarios/example/settings.yaml"), "--k3s", "standin", "--runs", "3"]

    def search_s(program: str) -> float:
        began = time.monotonic()
        ended = subprocess.run([program, *arguments], cwd=bench.work, env=bench.env, capture_output=True, text=True, check=False)
        if ended.returncode != 1:
            raise RuntimeError(f"expected {program} to find a failure, found exit code {ended.returncode}: {ended.stderr}")
        return time.monotonic() - began

    programs = [str(bench.bin), os.environ["HARNESS_BEFORE"]]
    # The first round may build images.
    rounds = [[search_s(program) for program in programs] for _ in range(bench.runs + 1)][1:]
    ours, before = (median(times) for times in zip(*rounds))
    bench.ratio("the README's search", ours, "HARNESS_BEFORE", before, 2.0)


PARTS = {
    "cuts": cuts, "memory": memory, "recording": recording, "state": state_against_plain_boot, "points": points, "search": search,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="all by default")
    parser.add_argument("--runs", type=int, default=5, help="how often each kind of cut or the smaller recording is made (5)")
    args = parser.parse_args()
    if unknown := set(args.parts) - set(PARTS):
        parser.error(f"expected one of {', '.join(PARTS)}, found {', '.join(sorted(unknown))}")
    # Sockets have short paths.
    with tempfile.TemporaryDirectory(prefix="hb", dir="/tmp") as work:
        bench = Bench(work, args.runs)
        for name in args.parts or PARTS:
            bench.measure(name, partial(PARTS[name], bench))
        bench.table()
        return 1 if bench.unmeasured else 0


if __name__ == "__main__":
    sys.exit(main())
