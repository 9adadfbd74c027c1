"""The data that 0.5 has stored enters the catalog, and its region leaves without a loss."""

import json
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from typing import Any

from intertie.model.spec import Placement, Residency
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.test_copies import destroy
from tests.e2e.test_mixed_versions import federation, pytestmark
from tests.e2e.test_workspaces import Lab
from tests.support.cluster import User
from tests.support.upgrade import OLD_COMMIT, TIMEOUT_S, MixedFederation
from tests.support.waiting import eventually

__all__ = ["federation", "pytestmark"]

SMALL = {"cpu": 0.1, "memory": "128MiB", "disk": "64MiB"}
WAIT = 'while [ ! -e "$FILES/finish" ]; do sleep 1; done'
WRITE = 'echo a log; echo weights > "$INTERTIE_OUTPUT_DIR/model"'
SAVE = """cd "$INTERTIE_CHECKPOINT_DIR"
if [ -e state ]; then echo $(cat state) ${#STORED}; else echo saved > state; exit 1; fi"""
LEAVE_FILE = "if [ -e notes ]; then cat notes; else echo undeclared > notes; exit 1; fi"
REGION = ("--context", "dev-admin", "region")
RESTRICTED = {"within": ["DE"]}
DIE_AFTER_ONE_PAGE = """
import os, runpy, signal
from federation.server.catalog_reader import CatalogReader

start = CatalogReader.start
CatalogReader.start = lambda self, read: (
    os.kill(os.getpid(), signal.SIGKILL) if read.after else start(self, read)
)
runpy.run_module("federation", run_name="__main__")
"""


class Workload:
    """The tasks of the test by name."""

    def __init__(self, federation: MixedFederation, user: User) -> None:
        self.user = user
        self.cli = federation.cli
        self.files = federation.files
        self.tasks: dict[str, Task] = {}

    def file(self, name: str, script: str, region: str = "east", **fields: Any) -> str:
        """Write a task file, and return its name."""
        run = {
            "command": ["/bin/sh", "-ec", script],
            "env": {"FILES": str(self.files)},
            **fields.pop("run", {}),
        }
        spec = {"name": name, "run": run, "resources": SMALL, "placement": {"only": [region]}}
        (self.files / f"{name}.yaml").write_text(json.dumps(spec | fields))
        return f"{name}.yaml"

    async def submit(self, file: str, *, old: bool = False) -> Task:
        name = self.cli("submit", file, "-o", "name", old=old).strip()
        task = await self.user.client.get_task(name)
        self.tasks[task.display_name] = task
        return task

    async def succeeds(self, *names: str) -> None:
        for task in await self.user.wait_all([self.tasks[name] for name in names], TIMEOUT_S):
            assert task.state is TaskState.SUCCEEDED, task


def prefer(region: str) -> dict[str, object]:
    return {"prefer": [region], "spill_after": "10m"}


async def run_old(
    work: Workload, name: str, script: str, region: str = "west", **more: object
) -> None:
    file = work.file(name, script, region, placement=prefer(region), **more)
    await work.user.wait(await work.submit(file, old=True), TIMEOUT_S)


async def hand_over_in_0_5(work: Workload) -> None:
    """East begins to leave, and then stays."""
    await run_old(work, "moved", WRITE, "east", residency=RESTRICTED)
    await work.user.wait_running(await work.submit(work.file("blocker", WAIT), old=True))
    work.cli(*REGION, "drain", "east", "--leave", "--no-wait", "--reason=test", old=True)

    async def has_moved() -> bool:
        task = await work.user.client.get_task(str(work.tasks["moved"].name))
        return task.runs[0].stored_at == "west" and task.moved_payload is not None

    await eventually(has_moved, TIMEOUT_S)
    work.cli(*REGION, "drain", "east", "--cancel", "--reason=test", old=True)
    work.cli(*REGION, "uncordon", "east", "--reason=test", old=True)
    (work.files / "finish").touch()
    await work.succeeds("blocker")


async def store_everything(work: Workload, workspace: Lab) -> None:
    await work.user.client.set_secret("STORED", "x" * 11, within=["DE"])
    await hand_over_in_0_5(work)
    await run_old(work, "copied", WRITE)
    await run_old(work, "single", WRITE, checkpoint={"copies": 1})
    await run_old(work, "sweep", WRITE, array=2, residency=RESTRICTED)
    await run_old(work, "saved", SAVE, residency=RESTRICTED, run={"secrets": ["STORED"]})
    await run_old(work, "disk", LEAVE_FILE)
    await run_old(work, "restarted", SAVE, checkpoint={"copies": 1})
    work.cli("task", "retry", "restarted", "--from-start", old=True)
    await work.user.wait(work.tasks["restarted"], TIMEOUT_S)
    in_west = Placement(prefer=("west",), spill_after=600_000)
    await workspace.create(residency=Residency(within=("DE",)), placement=in_west)
    await workspace.run("echo home > notes")
    await workspace.stop()


def stored_rows(federation: MixedFederation, kind: str) -> dict[str, bytes]:
    (path,) = federation.cluster.layout.process("federation").rglob("store.sqlite")
    with closing(sqlite3.connect(path)) as connection:
        return dict(connection.execute("SELECT key, body FROM rows WHERE kind = ?", (kind,)))


def upgrade_with_a_crash(federation: MixedFederation) -> None:
    processes = federation.cluster.processes
    old = processes.alive()["federation"]
    processes.stop("federation")
    config = ["--config", str(federation.cluster.layout.config("federation"))]
    dying = [sys.executable, "-c", DIE_AFTER_ONE_PAGE, *config]
    assert subprocess.run(dying, timeout=TIMEOUT_S, check=False).returncode == -signal.SIGKILL
    assert 0 < len(stored_rows(federation, "catalog")) < len(stored_rows(federation, "done"))
    command = [sys.executable, "-m", "federation", *config]
    processes.wait_healthy(processes.start("federation", command, old.health))


async def test_region_of_0_5_leaves_after_an_interrupted_migration(
    federation: MixedFederation,
) -> None:
    federation.start_old(OLD_COMMIT)
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        work, workspace = Workload(federation, User(client)), Lab(client)
        await store_everything(work, workspace)
        ended = stored_rows(federation, "done")
        upgrade_with_a_crash(federation)
        federation.upgrade("east")
        work.cli(*REGION, "drain", "west", "--leave", "--reason=test")
        destroy(federation.cluster, "west")
        assert stored_rows(federation, "done") == ended

        for index, name in enumerate(("moved", "copied", "single", "sweep[1]")):
            old = bool(index % 2)
            work.cli("task", "outputs", name, "--download", f"out{index}", old=old)
            assert (work.files / f"out{index}/model").read_text() == "weights\n"
            assert work.cli("task", "logs", name, old=not old) == "a log\n"
        assert "1 (east); no other region may store it" in work.cli("task", "show", "copied")
        work.cli("task", "checkpoint", "disk", "--download", "disk")
        assert [path.read_text() for path in work.files.glob("disk/**/notes")] == ["undeclared\n"]
        for script, source, expected in (
            (LEAVE_FILE, f"{work.tasks['disk'].id}@1:last-disk", b"undeclared\n"),
            (SAVE, f"{work.tasks['restarted'].id}@1", b"saved 0\n"),
        ):
            resumed = await work.user.submit(script, resume_from=source)
            assert await work.user.logs(await work.user.wait(resumed)) == expected
        work.cli("task", "retry", "saved", "--wait")
        assert await work.user.logs(work.tasks["saved"]) == b"saved 11\n"
        await workspace.start()
        assert await workspace.run("cat notes") == b"home\n"
        for task in work.tasks.values():
            reasons = {event.reason async for event in client.list_task_events(str(task.name))}
            assert not reasons & {"DATA_LEFT_BEHIND", "COPY_LOST"}
