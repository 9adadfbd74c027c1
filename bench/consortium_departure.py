"""In `bench.consortium`, a region leaves while it alone has some restricted work."""

import json

from bench.consortium_sites import ANNEX, AREA, DISK, HEIR, LABS, STATE, Consortium, operator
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
    """Run two tasks while their project trusts only the annex. They allow no lab but the heir."""
    sites.heads[HEIR].run(f"intertie project trust --regions {ANNEX}")
    user = sites.users["chen"]
    forbidden = [f"{AREA}/{name}" for name in LABS if name != HEIR]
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
    sites.heads[HEIR].run(f"intertie project trust --add {HEIR}")


def leave_federation(sites: Consortium) -> None:
    """Follow "Leave the federation" in docs/operate/run-a-region.md."""
    was_copied = files_with(sites.heads[HEIR].path(DISK), CANARY)
    head = sites.heads[ANNEX]
    head.run(f"{operator(ANNEX)} region drain {ANNEX} --reason 'the contract ends' --leave")
    sites.release_server(sites.annex_node, f"intertie-agent-{sites.annex_node.name}")
    sites.annex_node.power_off()
    sites.stop_server(head, f"intertie-regional-{ANNEX}")
    del sites.heads[ANNEX]
    assert not was_copied, f"{HEIR} had the restricted data before the handover"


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
    assert holders == {HEIR}, f"the restricted data is at {holders}"
    central = files_with(sites.heads[HEIR].path(f"{STATE}/federation"), CANARY)
    assert not central, f"the federation has the restricted data in {central}"
