"""In `bench.consortium`, the first lab leaves while it alone has some restricted work."""

import json

from bench.consortium_sites import AREA, DEVICES, DISK, FIRST_LAB, STATE, Consortium, operator
from tests.support.canaries import files_with
from tests.support.sites.host import Host

CANARY = "confidential-records"
SECRET = "x" * 12
SCRIPTS = {
    "finished": f"echo {CANARY} | tee $INTERTIE_OUTPUT_DIR/result",
    "failed": f"""
        state=$INTERTIE_CHECKPOINT_DIR/state
        if [ ! -e $state ]; then echo {CANARY} > $state; exit 1; fi
        echo $(cat $state) ${{#PASSWORD}}""",
}


def _has_canary(host: Host) -> bool:
    return any(files_with(host.path(each), CANARY) for each in (DISK, STATE))


def run_restricted_work(sites: Consortium) -> None:
    """Run two tasks before any other lab has joined. Of those labs, they allow only the heir."""
    user = sites.users["chen"]
    forbidden = [f"{AREA}/{name}" for name in DEVICES if name != sites.heir]
    for name, script in SCRIPTS.items():
        spec = {
            "name": name,
            "run": {"command": ["sh", "job.sh"], "workdir": "."},
            "resources": {"cpu": 0.2, "memory": "64MiB", "disk": "64MiB"},
            "residency": {"within": ["DE"], "not_within": forbidden},
            "checkpoint": {"copies": 1},
        }
        user.write(f"{name}/job.sh", script)
        user.write(f"{name}/task.yaml", json.dumps(spec))
    user.run("intertie submit finished/task.yaml --wait --timeout 2m")
    done = user.attempt(
        f"PASSWORD={SECRET} intertie submit failed/task.yaml --secret PASSWORD --wait --timeout 2m"
    )
    assert done.returncode == 10, done.stdout + done.stderr


def leave_federation(sites: Consortium) -> None:
    """Follow "Leave the federation" in docs/operate/run-a-region.md."""
    was_copied = files_with(sites.heads[sites.heir].path(DISK), CANARY)
    head = sites.federation
    head.run(f"{operator(FIRST_LAB)} region drain {FIRST_LAB} --reason 'the contract ends' --leave")
    sites.release_server(sites.first_node, f"intertie-agent-{sites.first_node.name}")
    sites.first_node.power_off()
    sites.stop_server(head, f"intertie-regional-{FIRST_LAB}")
    del sites.heads[FIRST_LAB]
    assert not was_copied, f"{sites.heir} had the restricted data before the handover"


def check_restricted_work(sites: Consortium) -> None:
    """Assert that results, checkpoint, files and secret have reached the heir, and only it."""
    user = sites.users["chen"]
    user.run("intertie task outputs finished --download handed-over")
    assert user.path("handed-over/result").read_text() == f"{CANARY}\n", "the output differs"
    user.run("intertie task retry failed --wait")
    for name, expected in (("finished", CANARY), ("failed", f"{CANARY} {len(SECRET)}")):
        printed = user.run(f"intertie task logs {name}")
        assert printed == f"{expected}\n", f"the log of {name} is {printed!r}"
    hosts = filter(sites.survives, (*sites.heads.values(), *sites.nodes))
    holders = {host.site.name for host in hosts if _has_canary(host)}
    assert holders == {sites.heir}, f"the restricted data is at {holders}"
    central = files_with(sites.federation.path(f"{STATE}/federation"), CANARY)
    assert not central, f"the federation has the restricted data in {central}"
