"""The parts of `bench.moves` that need no job: plain rclone, and a transfer over a slow link."""

import os
import resource
import socket
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path

from bench.harness import Figure, Report
from bench.wan import MIB, RECEIVE, RTT_MS, SEND, TRANSFER_TIMEOUT_S, seconds
from devcluster.ports import free_port
from tests.support.sites.deployment import deploy, join_node, join_region
from tests.support.sites.network import open_bed
from tests.support.waiting import eventually_sync

LINK_MBIT_PER_S = 40
LINK_MIB = 192
TASK = """
name: {region}
run:
  shell: true
  command: cd $INTERTIE_CHECKPOINT_DIR; {script}
resources: {{cpu: 0.5, memory: 256MiB, disk: 1GiB}}
placement: {{only: [{region}]}}
checkpoint: {{copies: 1}}
"""


def measure_rclone(out: Report, mib: int) -> None:
    """Download one file over TLS on loopback. rclone neither hashes nor syncs it."""
    with tempfile.TemporaryDirectory() as root:
        request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key -out cert"
        subprocess.run(["openssl", *request.split()], cwd=root, check=True, capture_output=True)
        with Path(root, "model").open("wb") as file:
            file.writelines([os.urandom(MIB)] * mib)
        port = free_port()
        serve = f"rclone -q serve http . --addr 127.0.0.1:{port} --cert cert --key key"
        copy = f"rclone -q copyto :http:model copy --http-url https://127.0.0.1:{port}"
        before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        with subprocess.Popen(serve.split(), cwd=root) as server:
            try:
                eventually_sync(lambda: _is_listening(port), what="rclone's server")
                started_s = time.perf_counter()
                subprocess.run([*copy.split(), "--no-check-certificate"], cwd=root, check=True)
                took_s = time.perf_counter() - started_s
            finally:
                server.kill()
        cpu_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s
    out.add(Figure("rclone_copy", took_s, "s", f"{cpu_s:.1f} CPU-s; TLS, no hash, no fsync"))


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))


def measure_link(out: Report) -> None:
    """Compare one TCP connection with the time from a run's assignment to its start.

    That includes the restore. The regions are hosts of the test bed, so TCP's windows count.
    """
    with open_bed() as bed:
        sites = deploy(bed, region_options="--gateway")
        far = bed.add_site("far")
        head, laptop = far.add_host("us"), sites.laptop
        join_region(sites.federation, head, "us", "--gateway")
        join_node(head, far.add_host("n2"))
        scripts = {"eu": f"head -c {LINK_MIB}M /dev/urandom > model", "us": "test -s model"}
        for region, script in scripts.items():
            laptop.write(f"{region}.yaml", TASK.format(region=region, script=script))
        laptop.run("intertie submit eu.yaml --wait", TRANSFER_TIMEOUT_S)
        sites.region.write("send.py", SEND)
        head.write("receive.py", RECEIVE)
        sites.region.start(f"python send.py {LINK_MIB}").wait_for_ports(5001)
        bed.set_wan(rtt_ms=RTT_MS, mbit_per_s=LINK_MBIT_PER_S)
        tcp_s = seconds(head, f"python receive.py {sites.region.dns_name} {LINK_MIB}")
        laptop.run("intertie submit us.yaml --resume-from eu --wait", TRANSFER_TIMEOUT_S)
        (run,) = laptop.json("intertie task show us")["runs"]
    took = datetime.fromisoformat(run["start_time"]) - datetime.fromisoformat(run["assign_time"])
    took_s = took.total_seconds()
    text = f"{LINK_MIB} MiB at {LINK_MBIT_PER_S} Mbit/s in {took_s:.1f} s; target: at least 0.85"
    out.add(Figure("link_utilisation", tcp_s / took_s, "x", text))
