"""The network between three ranks drops all packets, while they write to a shared directory."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta

import pytest

from tests.support.sites import deployment
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

DEADLINE_S = 30
TASK = """
name: gang
run: {command: [sh, -e, job.sh], workdir: .}
gang: {nodes: 3}
resources: {cpu: 1, memory: 256MiB, disk: 64MiB}
checkpoint: {interval: 1s, settle: 300ms}
tolerance: {interruptible: true}
"""
JOB = """
shared=$INTERTIE_CHECKPOINT_DIR; rank=$INTERTIE_NODE_RANK
[ ! -e $shared/save-$rank ] || exec cat $shared/save-*
echo whole$rank > $shared/save-$rank
while :; do echo tick >> ticks; sleep 0.5; done &
while :; do echo row >> $shared/log-$rank; sleep 0.5; done
"""


@contextmanager
def stalled(host: Host, interface: str) -> Iterator[None]:
    """Drop the packets of a host's interface at the switch, so that no sender gets an error."""
    index = host.run(f"ip -o link show {interface}").partition("@if")[2].partition(":")[0]
    rules = f"type filter hook forward priority 0; iif {index} drop; oif {index} drop;"
    host.site.router.shell(f"nft 'table bridge {interface} {{ chain stall {{ {rules} }}; }}'")
    yield
    host.site.router.shell(f"nft delete table bridge {interface}")


def is_freezing(node: Host) -> bool:
    cgroups = node.path("/sys/fs/cgroup")
    files = [*cgroups.glob("freezer/**/freezer.self_freezing"), *cgroups.glob("**/cgroup.freeze")]
    try:
        return any(file.read_text() == "1\n" for file in files)
    except FileNotFoundError:  # A helper's cgroup has gone meanwhile.
        return False


def task_processes(node: Host) -> str:
    return node.attempt("pgrep --list-full --exact 'sh|sshfs|sftp-server'").stdout


def wait_for(condition: Callable[[], object], what: str) -> None:
    eventually_sync(condition, COMMAND_TIMEOUT_S, 0.5, what=what)


def test_a_stalled_link_outlasts_neither_a_freeze_nor_the_owners_deadline(bed: Bed) -> None:
    site = bed.add_site("lab")
    federation, head, laptop, *nodes = map(site.add_host, ("fed", "head", "ann", "n1", "n2", "n3"))
    deployment.start_federation(federation)
    deployment.join_region(federation, head, "lab")
    for node in nodes:
        options = f"--address {node.add_interface('fast')}"
        deployment.join_node(head, node, options, settings={"capacity.cpu": "1"}, wait=False)
    deployment.join_user(federation, laptop)
    deployment.wait_for_nodes(head, *nodes)
    laptop.write("job/task.yaml", TASK)
    laptop.write("job/job.sh", JOB)
    laptop.run("intertie submit job/task.yaml")

    def step() -> int:
        return int((laptop.json("intertie task show gang").get("checkpoint") or {}).get("step", 0))

    wait_for(step, "a snapshot")
    client = next(node for node in nodes if "sshfs" in task_processes(node))
    with stalled(client, "eth1"):
        wait_for(lambda: "reach rank 0" in laptop.run("intertie task show gang"), "a warning")
        last_step = step()
        wait_for(lambda: is_freezing(client), "a freeze")
        with stalled(client, "eth0"):  # Now its region cannot end the freeze either.
            wait_for(lambda: not any(map(is_freezing, nodes)), "the thaw")
        assert step() == last_step
    wait_for(lambda: step() > last_step, "the next snapshot")

    with stalled(client, "eth1"):
        wait_for(lambda: is_freezing(client), "a freeze")
        reclaim = head.json(f"intertie pool reclaim --cpu 3 --deadline {DEADLINE_S}s --reason test")
        assert not any(map(task_processes, nodes))
    start, end = (datetime.fromisoformat(reclaim[key]) for key in ("create_time", "reclaim_time"))
    assert end - start <= timedelta(seconds=DEADLINE_S)

    head.run(f"intertie pool give-back {reclaim['name']}")
    # A rank was cut off during the last save, so only the user can tell that the result is right.
    assert "a save may lack its part" in laptop.attempt("intertie task wait gang").stderr
    laptop.run("intertie task retry gang --accept-outputs && intertie task wait gang")
    for rank in range(3):
        assert laptop.run(f"intertie task logs gang --rank {rank}") == "whole0\nwhole1\nwhole2\n"
    runs = laptop.json("intertie task show gang")["runs"]
    assert [run["outcome"] for run in runs] == ["OUTCOME_RECLAIMED", "OUTCOME_SUCCEEDED"]
