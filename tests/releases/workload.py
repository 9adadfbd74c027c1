"""The tasks and other items of a state, and the commands that create them."""

import hashlib
import json
from typing import Any

from tests.releases.archive import SAVED
from tests.support.sites.host import Host
from tests.support.waiting import eventually_sync

WAIT_S = 120
SECRET = "throwaway-value"
DATA = "".join(f"{hashlib.sha256(bytes([n])).hexdigest()}\n" for n in range(64))
"""The content of the uploaded file, which tasks copy into their outputs and checkpoints."""

_SMALL = {"cpu": 0.1, "memory": "64MiB", "disk": "64MiB"}
_WITH_GPU = {**_SMALL, "accelerators": "H100:1"}
_WRITE = 'echo a log; cp data "$INTERTIE_OUTPUT_DIR/model"'
_RESUME_OR_SAVE = """
if cmp -s data "$INTERTIE_CHECKPOINT_DIR/state"; then echo resumed; exit; fi
cp data "$INTERTIE_CHECKPOINT_DIR/state"; echo saved
"""
_SAVE_AND_WAIT = f"{_RESUME_OR_SAVE}sleep 3600"
_SAVE_SHARD = 'cp data "$INTERTIE_CHECKPOINT_DIR/shard-$INTERTIE_NODE_RANK"; sleep 3600'
_SERVE = "exec busybox httpd -f -p $PORT"


def write_task(host: Host, name: str, script: str, region: str = "lab", **fields: Any) -> str:
    """Write a task file that uploads `DATA`, and return its path."""
    run = {"command": ["/bin/sh", "-ec", script], "workdir": "code", **fields.pop("run", {})}
    spec = {"name": name, "run": run, "resources": _SMALL, "placement": {"only": [region]}}
    host.write("code/data", DATA)
    host.write(f"{name}.yaml", json.dumps(spec | fields))
    return f"{name}.yaml"


def submit(host: Host, name: str, script: str, region: str = "lab", **fields: Any) -> None:
    host.run(f"intertie submit {write_task(host, name, script, region, **fields)}")


def wait_for(host: Host, **states: str) -> None:
    """Wait until each named task is in its state."""
    for name, state in states.items():

        def check(name: str = name, state: str = state) -> bool:
            task = host.json(f"intertie task show {name}")
            assert task["state"] == f"TASK_STATE_{state}", task
            return True

        eventually_sync(check, WAIT_S, 1, what=f"{name} to be {state}")


def wait_for_checkpoint(host: Host, name: str, *files: str) -> None:
    def has_files() -> bool:
        host.run(f"intertie task checkpoint {name} --save")
        listed = host.run(f"intertie task checkpoint {name}")
        return all(file in listed for file in files)

    eventually_sync(has_files, WAIT_S, 1, what=f"a checkpoint of {name}")


def run_finished_tasks(head: Host) -> None:
    """Store a secret, and leave tasks that have ended in each way."""
    head.run(f"printf {SECRET} | intertie secret set TOKEN")
    outputs = [{"path": "model"}]
    submit(head, "succeeded", _WRITE, outputs=outputs, resources=_WITH_GPU, labels={"team": "a"})
    submit(head, "sweep", _WRITE, array=2)
    submit(head, "borrowed", _WRITE, "east", outputs=outputs)
    submit(head, "failed", f"{_RESUME_OR_SAVE}exit 1", checkpoint={}, run={"secrets": ["TOKEN"]})
    submit(head, "cancelled", "echo a log; sleep 3600")
    wait_for(head, cancelled="RUNNING")
    head.run("intertie task cancel cancelled")
    wait_for(head, succeeded="SUCCEEDED", sweep="SUCCEEDED", borrowed="SUCCEEDED")
    wait_for(head, failed="FAILED", cancelled="CANCELLED")


def hold_task(head: Host) -> None:
    """Leave a task that a crash has cost its only attempt, and one that waits for it."""
    submit(head, "held", _SAVE_AND_WAIT, checkpoint={}, tolerance={"max_attempts": 1})
    submit(head, "pending", _WRITE, depends_on=["held"])
    wait_for_checkpoint(head, "held", "state")
    log = (head.directory / "units.log").read_text().splitlines()
    connections = [json.loads(line) for line in log if '"supervisor connected"' in line]
    head.run(f"kill -KILL {connections[-1]['pid']}")
    wait_for(head, held="HELD", pending="PENDING")


def run_task_of_east(east: Host, region: str) -> None:
    submit(east, "own", _WRITE, region)
    wait_for(east, own="SUCCEEDED")


def create_workspace(head: Host) -> None:
    """Leave a stopped workspace, with a file in its home."""
    head.run("""
        intertie workspace create desk --cpu 0.1 --memory 128MiB --disk 64MiB --region lab
        intertie task exec desk -i -- sh -c 'cat > ~/notes' < code/data
        intertie workspace stop desk""")


def deploy_service(head: Host) -> None:
    """Leave a running service, which serves the uploaded file, and save a key for it."""
    service = {"port": 8000, "replicas": {"min": 1, "max": 1}}
    file = write_task(head, "web", _SERVE, kind="service", service=service)
    head.run(f"""
        intertie service deploy {file}
        intertie service key create web caller > {SAVED}/service.key""")


def start_unfinished_tasks(head: Host) -> None:
    """Leave a task with the only GPU, one that waits for it, and two that run in the east."""
    submit(head, "running", _SAVE_AND_WAIT, checkpoint={}, resources=_WITH_GPU)
    stay = {"on_disconnect": "stay"}
    submit(head, "unknown", _SAVE_AND_WAIT, "east", checkpoint={}, tolerance=stay)
    submit(head, "cancelling", "sleep 3600", "east")
    wait_for(head, running="RUNNING", unknown="RUNNING", cancelling="RUNNING")
    submit(head, "assigned", _WRITE, resources=_WITH_GPU)
    wait_for(head, assigned="ASSIGNED")
    wait_for_checkpoint(head, "running", "state")
    wait_for_checkpoint(head, "unknown", "state")


def start_merged_gang(head: Host) -> None:
    """Leave a running gang whose ranks restore each other's files, which only 0.6 can do."""
    submit(head, "merged", _SAVE_SHARD, gang={"nodes": 2}, checkpoint={"restore": "all"})
    wait_for_checkpoint(head, "merged", "shard-0", "shard-1")
