"""torchrun across hosts that have Debian's /etc/hosts and two networks, without any settings."""

import re

import pytest

from tests.support.sites.deployment import (
    join_node,
    join_region,
    join_user,
    start_federation,
    wait_for_nodes,
)
from tests.support.sites.host import Host
from tests.support.sites.network import Bed
from tests.support.sites.pytorch import WITH_PYTORCH, needs_pytorch

pytestmark = [pytest.mark.heavy, needs_pytorch]

TRAIN = """
import os, torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.ones(1)
dist.all_reduce(total)
print(f"total {total.item()} at {os.environ['PET_LOCAL_ADDR']} {os.environ['NCCL_SOCKET_IFNAME']}")
dist.destroy_process_group()
"""
TASK = """
name: gang
run:
  workdir: .
  shell: true
  command: |
    touch $INTERTIE_CHECKPOINT_DIR/$INTERTIE_NODE_RANK
    torchrun train.py
    echo sees $(ls $INTERTIE_CHECKPOINT_DIR)
    torchrun --rdzv-backend=c10d --rdzv-endpoint=$MASTER_ADDR:$MASTER_PORT --rdzv-id=1 train.py
  timeout: 3m
gang: {nodes: 2}
resources: {cpu: 1, memory: 1GiB}
tolerance: {max_attempts: 1}
"""
FILTERED: dict[str, object] = {}
HOST = {"sandbox.network": "host"}
NO_SANDBOX = {"sandbox.mode": "off", "sandbox.guests_without_sandbox": True}


def start_region(bed: Bed) -> tuple[Host, Host]:
    """Return the host of a region behind NAT, and a user's laptop."""
    federation = bed.add_site("core").add_host("fed")
    head = bed.add_site("lab", nat=True).add_host("head")
    laptop = bed.add_site("home").add_host("laptop", client_only=True)
    start_federation(federation)
    join_region(federation, head, "lab")
    join_user(federation, laptop)
    return head, laptop


def train(laptop: Host, *, has_sandbox: bool = True) -> set[str]:
    """Run both kinds of rendezvous, and return each rank's address and NCCL interface."""
    laptop.write("job/train.py", TRAIN)
    laptop.write("job/task.yaml", TASK)
    if not has_sandbox:
        assert "`gang.shared: []`" in laptop.attempt("intertie plan job/task.yaml 2>&1").stdout
        laptop.write("job/task.yaml", TASK.replace("nodes: 2", "nodes: 2, shared: []"))
    done = laptop.attempt("intertie submit job/task.yaml --wait")
    logs = laptop.run("for rank in 0 1; do intertie task logs gang --rank $rank 2>&1; done")
    assert done.returncode == 0, done.stdout + done.stderr + logs
    found = re.findall(r"total 2.0 at (.*)", logs)
    assert len(found) == 4, logs
    assert logs.count("sees 0 1") == (2 if has_sandbox else 0), logs
    return set(found)


@pytest.mark.parametrize(
    ("settings", "interface"),
    [
        pytest.param(FILTERED, "", id="filtered"),
        pytest.param(HOST, "=eth1", id="host"),
        pytest.param(NO_SANDBOX, "=eth1", id="no-sandbox"),
    ],
)
def test_ranks_use_the_network_of_the_advertised_addresses(
    bed: Bed, settings: dict[str, object], interface: str
) -> None:
    head, laptop = start_region(bed)
    nodes = [head.site.add_host(name) for name in ("n1", "n2")]
    addresses = [node.add_interface("fast") for node in nodes]
    nodes[0].run(f"ip route add unreachable {nodes[1].address}")
    for node, address in zip(nodes, addresses, strict=True):
        join_node(head, node, f"--address {address}", settings=WITH_PYTORCH | settings, wait=False)
    wait_for_nodes(head, *nodes)

    used = train(laptop, has_sandbox=settings is not NO_SANDBOX)

    if interface:
        assert used == {f"{address} {interface}" for address in addresses}


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param((HOST, HOST), id="host"),
        pytest.param((HOST, FILTERED), id="mixed"),
    ],
)
def test_the_host_of_the_scheduler_runs_a_rank(
    bed: Bed, settings: tuple[dict[str, object], ...]
) -> None:
    head, laptop = start_region(bed)
    nodes = [head, head.site.add_host("n1")]
    for node, own in zip(nodes, settings, strict=True):
        node.add_interface("storage")
        join_node(head, node, settings=WITH_PYTORCH | own, wait=False)
    wait_for_nodes(head, *nodes)

    train(laptop)
