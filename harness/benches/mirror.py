#!/usr/bin/env python3
"""Measures the registry mirror with one guest, and prints a table.

    ci/bench mirror [ROUNDS]

The first run downloads a 1 GiB layer through the mirror, and fills the cache. The second one gets an image of 32 MiB into
the containerd of a server, in turn through the mirror and through an `images` step, 3 times each unless ROUNDS says
otherwise. The registry is a file server on the loopback address.

HARNESS and HARNESS_STANDIN name programs to measure instead of those of ci/build. The exit code is 1 if a goal is missed.
"""

import functools
import gzip
import hashlib
import http.server
import io
import json
import os
import random
import statistics
import subprocess
import sys
import tarfile
import tempfile
import threading
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
MIB = 1 << 20
MEDIA = "application/vnd.oci.image"
MIRROR = "127.0.0.1:25000"
PULL = f"k3s ctr images pull --plain-http {MIRROR}/bench/app:1 > /dev/null"
REMOVE = "k3s ctr images rm --sync $(k3s ctr images ls -q)"

Json = dict[str, Any]
requests: list[str] = []


class Registry(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: object) -> None:
        requests.append(self.path)


def tar(files: dict[str, bytes]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as out:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            out.addfile(entry, io.BytesIO(data))
    return archive.getvalue()


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def publish(site: Path, name: str, layer: bytes, unpacked: str) -> bytes:
    """Stores the image NAME:1 as a registry serves it, and returns its configuration."""
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [unpacked]}}).encode()
    for folder in ("blobs", "manifests"):
        (site / "v2" / name / folder).mkdir(parents=True)

    def blob(kind: str, data: bytes) -> Json:
        described = {"mediaType": f"{MEDIA}.{kind}", "digest": digest(data), "size": len(data)}
        (site / f"v2/{name}/blobs/{described['digest']}").write_bytes(data)
        return described

    parts = {"config": blob("config.v1+json", config), "layers": [blob("layer.v1.tar+gzip", layer)]}
    manifest = {"schemaVersion": 2, "mediaType": f"{MEDIA}.manifest.v1+json", **parts}
    (site / f"v2/{name}/manifests/1").write_text(json.dumps(manifest))
    return config


def run(harness: Path, work: Path, environment: dict[str, str], role: str, steps: list[Json]) -> list[Json]:
    """Runs the steps on one machine, and returns the events of their ends."""
    nodes = [{"name": "node", "role": role}]
    scenario = {"name": "mirror", "profile": "simple", "registries": ["docker.io"], "nodes": nodes, "steps": steps}
    (work / "mirror.yaml").write_text(json.dumps(scenario))
    command = [str(harness), "run", "./mirror.yaml", "--k3s", "standin", "--format", "json"]
    with subprocess.Popen(command, cwd=work, env=environment, stdout=subprocess.PIPE, text=True) as child:
        (work / "pid").write_text(str(child.pid))
        lines = child.communicate()[0].splitlines()
    if child.returncode != 0:
        sys.exit("ci/bench mirror: the run failed:\n" + "\n".join(lines[-8:]))
    ends = [json.loads(line)["event"].get("phase-finished", {}) for line in lines]
    return [end for end in ends if end.get("step")]


def main(rounds: int) -> int:
    output = functools.partial(subprocess.check_output, text=True, cwd=ROOT)
    environment = os.environ | {"HARNESS_STANDIN_KUBERNETES": output(["ci/tools", "kubernetes"]).strip()}
    named = os.environ.get("HARNESS")
    harness = Path(named).resolve() if named else ROOT / output(["ci/build", "--release"]).split()[-1] / "harness"
    with tempfile.TemporaryDirectory(prefix="hb", dir="/tmp") as name:
        work = Path(name)
        content = tar({"data": random.Random(1).randbytes(32 * MIB)})
        layer = gzip.compress(content, compresslevel=1)
        config = publish(work / "site", "bench/app", layer, digest(content))
        listed = json.dumps([{"Config": "config.json", "RepoTags": ["bench/app:1"], "Layers": ["layer.tar.gz"]}]).encode()
        (work / "app.tar").write_bytes(tar({"manifest.json": listed, "config.json": config, "layer.tar.gz": layer}))
        large = bytes(1024 * MIB)
        large_digest = digest(large)
        publish(work / "site", "bench/large", large, large_digest)

        handler = functools.partial(Registry, directory=str(work / "site"))
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        # Guest images are shared with the tests. Container images are not, so that the first run downloads them.
        images = Path(os.environ.get("HARNESS_TEST_CACHE") or ROOT / "target/tmp/vm-cache") / "images"
        images.mkdir(parents=True, exist_ok=True)
        (work / "cache").mkdir()
        (work / "cache/images").symlink_to(images.resolve())
        environment |= {
            "HARNESS_REGISTRY_MIRROR": f"docker.io=http://127.0.0.1:{server.server_port}", "no_proxy": "127.0.0.1",
            "HARNESS_STATE_DIR": f"{work}/state", "HARNESS_CACHE_DIR": f"{work}/cache",
        }

        def get(name: str, blob: str) -> Json:
            url = f"http://{MIRROR}/v2/bench/{name}"
            return {"run": f"curl -fsS {url}/manifests/1 && curl -fsS -o /dev/null {url}/blobs/{blob}", "on": "node"}

        run(harness, work, environment, "helper", [
            {"host": "grep VmRSS /proc/$(cat pid)/status > before"},
            get("large", large_digest),
            {"host": "grep VmHWM /proc/$(cat pid)/status > peak"},
            get("app", digest(layer)),
        ])
        before, peak = (int((work / file).read_text().split()[1]) / 1024 for file in ("before", "peak"))
        requests.clear()
        one_round: list[Json] = [{"name": "by-mirror", "run": PULL}, {"run": REMOVE}, {"name": "by-step", "images": "app.tar"}, {"run": REMOVE}]
        ends = run(harness, work, environment, "server", one_round * rounds)

    mirror, step = (
        statistics.median(end["phase_elapsed_ms"] / 1000 for end in ends if way in end["step"]) for way in ("by-mirror", "by-step")
    )
    blobs = sum("/blobs/" in path for path in requests)
    rows = [
        ("blobs downloaded by the second run", f"{blobs}", "0", blobs == 0),
        ("memory added by a 1 GiB layer", f"{peak - before:.1f} MiB", "<= 32 MiB", peak - before <= 32),
        ("cached image against the `images` step", f"{mirror / step:.2f} ({mirror:.1f} s, {step:.1f} s)", "<= 1", mirror <= step),
    ]
    print("| what | figure | goal | |\n|---|---|---|---|")
    for what, figure, goal, is_met in rows:
        print(f"| {what} | {figure} | {goal} | {'met' if is_met else 'MISSED'} |")
    return 0 if all(row[-1] for row in rows) else 1


if __name__ == "__main__":
    arguments = sys.argv[1:] or ["3"]
    if len(arguments) != 1 or not arguments[0].isdigit() or int(arguments[0]) < 1:
        print(__doc__, end="", file=sys.stderr)
        sys.exit(0 if arguments in (["-h"], ["--help"]) else 2)
    sys.exit(main(int(arguments[0])))
