"""A file goes from a laptop through two regions and back, and each transfer is interrupted."""

import asyncio
import signal
from pathlib import Path

import pytest

from tests.support.sites.deployment import deploy, join_node, join_region
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync, let_pass

pytestmark = pytest.mark.heavy

SIZE = 64 << 20
OUTAGE_S = 20
TASK = """\
name: {name}
run: {{command: [sh, -c, '(cat file; echo) > "$INTERTIE_OUTPUT_DIR/file"']}}
data: [{{name: file, uri: "{uri}", path: file}}]
resources: {{cpu: 0.1, memory: 128MiB, disk: 256MiB}}
placement: {{only: [{region}]}}
"""


def received_share(host: Host) -> float:
    """Return the bytes that a host has received from others, as a multiple of the file's size."""
    lines = Path(f"/proc/{host.pid}/net/dev").read_text(encoding="ascii").splitlines()[2:]
    devices = dict(line.strip().split(":") for line in lines)
    return sum(int(counts.split()[0]) for name, counts in devices.items() if name != "lo") / SIZE


def wait_for_most(host: Host) -> None:
    eventually_sync(lambda: received_share(host) > 0.6, COMMAND_TIMEOUT_S, 0.05, what=host.name)


def interrupt(host: Host) -> None:
    with host.site.link.outage():
        assert received_share(host) < 1, "the transfer has ended before the outage"
        asyncio.run(let_pass(OUTAGE_S, "an outage"))


def test_inputs_outputs_and_downloads_continue_where_they_were_interrupted(bed: Bed) -> None:
    deployment = deploy(bed, region_options="--no-gateway")  # The test counts relayed bytes.
    laptop, far = deployment.laptop, bed.add_site("far")
    head = far.add_host("us")
    join_region(deployment.federation, head, "us", "--no-gateway")
    join_node(head, far.add_host("n2"))
    first = TASK.format(name="first", region="eu", uri="file:file")
    second = TASK.format(name="second", region="us", uri="task:first/file")
    laptop.write("tasks.yaml", f"{first}---\n{second}")
    laptop.run(f"head -c {SIZE} /dev/urandom > file")
    bed.set_wan(rtt_ms=50, mbit_per_s=60)

    laptop.start("intertie submit tasks.yaml")
    for receiver in (deployment.federation, deployment.region, head):
        wait_for_most(receiver)
        interrupt(receiver)
        if receiver is deployment.region:
            assert received_share(deployment.federation) < 1.5
    laptop.run("intertie task wait second")
    # A region also receives the output of its node.
    assert max(map(received_share, (deployment.region, head))) < 2.5

    command = "intertie task outputs second --download result"
    download = laptop.start(command)
    wait_for_most(laptop)
    assert download.stop(signal.SIGKILL) != 0
    laptop.run(f"{command}; cmp -n {SIZE} file result/file")
    assert received_share(laptop) < 1.5
