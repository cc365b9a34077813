#!/usr/bin/env python3
"""Measures a download of 100 MiB with `internet: true`, and by the same guest on QEMU's own user network.

    ci/bench internet [ROUNDS]

The two guests download by turns, 9 times each unless ROUNDS says otherwise. The server is in a network namespace of the
benchmark's own, so this needs root. HARNESS and HARNESS_STANDIN name programs to measure instead of those of ci/build.
"""

import contextlib
import ctypes
import http.server
import json
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parent))
import floor
from runs import Bench, Json, say

CLONE_NEWNET = 0x40000000
SERVER = "198.51.100.1"
BODY = bytes(100 << 20)
DOWNLOAD = f"curl -fsS -o /dev/null -w '%{{speed_download}}' http://{SERVER}/"
SCENARIO = "name: download\nprofile: simple\ninternet: true\nnodes: [{name: client, role: helper, vcpus: 1, memory_mib: 512}]\n"


class Server(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(BODY)

    def log_message(self, format: str, *args: object) -> None:
        pass


def plain_qemu(plan: Json, lab: Path, work: Path, ssh_port: int) -> subprocess.Popen[bytes]:
    """Starts a copy of the lab's guest, whose NIC is on a user network with the gateway's addresses."""
    node, internet = json.loads(floor.relocated(json.dumps(plan), work))["nodes"][0], plan["internet"]
    (work / "s").mkdir(parents=True)
    shutil.copy(lab / "client.seed", work)
    root = node["vm"]["disks"][0]
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", root["backing"], root["path"]], check=True)
    user = f"user,id=eth1,net={internet['subnet']},host={internet['gateway']['address']},ipv6=off"
    argv = [re.sub("^vde,.*", user, word).replace("127.0.0.1:0-", f"127.0.0.1:{ssh_port}-") for word in node["argv"]]
    return subprocess.Popen(argv, stdin=subprocess.DEVNULL)


def measure(bench: Bench, rounds: int) -> list[tuple[float, float]]:
    """Mbit/s through the gateway and on the user network, for each round."""
    (bench.work / "download.yaml").write_text(SCENARIO)
    with contextlib.ExitStack() as stack:
        _, folder, _, _ = bench.run("download", "--keep", "--allow-address", SERVER)
        stack.callback(lambda: bench.harness("stop", stdout=subprocess.DEVNULL).wait())
        lab, port = bench.lab(folder), floor.free_port()
        qemu = stack.enter_context(plain_qemu(json.loads((folder / "plan.json").read_text()), lab, bench.work / "plain", port))
        stack.callback(qemu.kill)
        floor.until("QEMU", (bench.work / "plain/s/client.qmp").exists)
        ssh = floor.Ssh(bench.work / "plain", "client", port, lab / "client_key")
        stack.callback(ssh.close)
        ssh.connect()
        ssh.run("until ip route | grep -q default; do sleep 0.1; done")
        figures = []
        # The first round is for warming up.
        for turn in range(rounds + 1):
            ours = bench.harness("exec", "client", "--", DOWNLOAD, stdout=subprocess.PIPE).communicate()[0]
            figures.append((float(ours) * 8 / 1e6, float(ssh.run(DOWNLOAD)) * 8 / 1e6))
            say("{}/{}: gateway {:.0f} Mbit/s, user network {:.0f} Mbit/s".format(turn, rounds, *figures[-1]))
        return figures[1:]


def main() -> int:
    if sys.argv[1:] and not sys.argv[1].isdigit():
        print(__doc__)
        return 0 if sys.argv[1] in ("-h", "--help") else 2
    with tempfile.TemporaryDirectory(prefix="hb", dir="/tmp") as work:
        bench = Bench(work, 1)
        if bench.harness("image", "build", "--k3s", "standin").wait() != 0:
            return 1
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            sys.exit("failed to create a network namespace; run this as root")
        subprocess.run(["ip", "-batch", "-"], input=f"link set lo up\naddr add {SERVER}/32 dev lo\n", text=True, check=True)
        threading.Thread(target=http.server.HTTPServer((SERVER, 80), Server).serve_forever, daemon=True).start()
        figures = measure(bench, int(sys.argv[1]) if sys.argv[1:] else 9)
    ours, theirs = (statistics.median(column) for column in zip(*figures))
    ratios = [one / other for one, other in figures]
    print(f"gateway {ours:.0f} Mbit/s, QEMU's user network {theirs:.0f} Mbit/s")
    print(f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return 0


if __name__ == "__main__":
    sys.exit(main())
