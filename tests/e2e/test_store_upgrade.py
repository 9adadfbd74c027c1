"""Rows that 0.5.0 has written into a store of 0.6.1 are migrated, and nothing is lost."""

import json
import os
import re
import signal
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import msgspec
import pytest

from devcluster.processes import wait_exited
from intertie.model.spec import Placement, Residency
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.test_copies import destroy
from tests.e2e.test_mixed_versions import federation, pytestmark
from tests.e2e.test_workspaces import Lab
from tests.support.cluster import RealCluster, User
from tests.support.upgrade import RELEASE_0_6_1, TIMEOUT_S, MixedFederation
from tests.support.waiting import eventually, eventually_sync

__all__ = ["federation", "pytestmark"]

RELEASE_0_5_0 = "6dd758804c6f138317aa6f9a7a94ee275551d477"
SMALL = {"cpu": 0.1, "memory": "128MiB", "disk": "64MiB"}
WAIT = 'while [ ! -e "$FILES/finish" ]; do sleep 1; done'
WRITE = 'echo a log; echo weights > "$INTERTIE_OUTPUT_DIR/model"'
SAVE = """cd "$INTERTIE_CHECKPOINT_DIR"
if [ -e state ]; then echo $(cat state) ${#STORED}; else echo saved > state; exit 1; fi"""
LEAVE_FILE = "if [ -e notes ]; then cat notes; else echo undeclared > notes; exit 1; fi"
REGION = ("--context", "dev-admin", "region")
RESTRICTED = {"within": ["DE"]}
SAVE_SHARDS = """cd "$INTERTIE_CHECKPOINT_DIR"
if [ -e shard-$INTERTIE_NODE_RANK ]; then exec cat shard-0 shard-1; fi
echo $INTERTIE_NODE_RANK > shard-$INTERTIE_NODE_RANK
until [ -e "$FILES/fail" ]; do sleep 1; done; exit 1"""
AGENTS = ("east-1", "east-2", "west-1")
SERVICES = ("federation", "east", "west", *AGENTS)
DIE_AFTER_ONE_ROW = """
import os, runpy, signal
from serverlib.store.sql import migration_6

rewritten = []
def with_items(body, with_items=migration_6._with_items):
    if rewritten:
        os.kill(os.getpid(), signal.SIGKILL)
    rewritten.append(body)
    return with_items(body)

migration_6._PAGE_ROWS = 1
migration_6._with_items = with_items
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


def stored_rows(federation: MixedFederation, name: str) -> dict[tuple[str, str], bytes]:
    (path,) = federation.cluster.layout.process(name).rglob("store.sqlite")
    query = "SELECT kind, key, body FROM rows UNION ALL SELECT '', name, value FROM meta"
    with closing(sqlite3.connect(path)) as connection:
        return {(kind, key): body for kind, key, body in connection.execute(query)}


def stored_specs(federation: MixedFederation) -> dict[str, bytes]:
    """Return the bytes of each finished task's spec."""
    rows = stored_rows(federation, "federation").items()
    tasks: dict[str, dict[str, msgspec.Raw]] = {
        key: msgspec.json.decode(row, type=dict[str, msgspec.Raw])
        for (kind, key), row in rows
        if kind == "done"
    }
    return {key: bytes(task.get("spec", b"")) for key, task in tasks.items()}


def failed_start(
    old: MixedFederation, name: str, module: str, script: str = ""
) -> subprocess.CompletedProcess[str]:
    """Try this version in place of a service. It must fail, and leave the store as it was."""
    processes = old.cluster.processes
    health = processes.alive()[name].health
    processes.stop(name)
    has_store = module != "edge_agent"
    before = has_store and stored_rows(old, name)
    command = old.command(name, module)
    if script:
        command[2:4] = ["-c", script]
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert result.returncode, result.stderr
    assert (has_store and stored_rows(old, name)) == before
    processes.wait_healthy(processes.start(name, old.command(name, module, old=True), health))
    return result


def replace_supervisors(cluster: RealCluster, *agents: str) -> None:
    """Stop the old supervisors of empty nodes. Their agents start new ones."""
    for agent in agents:
        (pid,) = cluster.supervisors(agent)
        os.kill(pid, signal.SIGTERM)
        wait_exited([pid])
        eventually_sync(partial(cluster.supervisors, agent), what="a new supervisor")


def closed_invoice(cli: Callable[..., str]) -> str:
    """Close the billing period, and return the signed invoice."""
    closed = cli("--context", "dev-billing", "bill", "close", "--early", "-o", "json")
    (invoice,) = json.loads(closed)["invoices"]
    return cli("bill", "invoice", invoice["number"], "-o", "json")


async def upgrade_twice(first: MixedFederation, last: MixedFederation, work: Workload) -> None:
    """Go from 0.5.0 to this version, through a crash."""
    gang = await work.submit(work.file("gang", SAVE_SHARDS, gang={"nodes": 2}), old=True)
    await work.user.wait_running(gang, TIMEOUT_S)
    assert "too new" in first.run(["task", "list"], old=False).stderr
    assert "start 0.6.1 with it once" in failed_start(first, "federation", "federation").stderr
    for name in SERVICES:
        first.upgrade(name, to=last)

    assert "SIGTERM" in failed_start(last, "west-1", "edge_agent").stderr
    (work.files / "fail").touch()
    await work.user.wait(gang, TIMEOUT_S)
    replace_supervisors(last.cluster, *AGENTS)

    specs = stored_specs(last)
    killed = failed_start(last, "federation", "federation", DIE_AFTER_ONE_ROW)
    assert killed.returncode == -signal.SIGKILL
    for name in SERVICES:
        last.upgrade(name)
    assert stored_specs(last) == specs


def check_merged_gang_continues(work: Workload, federation: MixedFederation) -> None:
    refusal = " ".join(federation.run(["task", "retry", "gang"], old=False).stderr.split())
    ((rerun, resume),) = re.findall(r"intertie (task rerun \S+)\. .* add: (--set \S+)", refusal)
    work.cli(*rerun.split(), *resume.split(), "--set", "name=shared", "--wait")
    assert work.cli("task", "logs", "shared", "--rank", "1") == "0\n1\n"


def check_invoices(work: Workload, old: str) -> None:
    shown = work.cli("bill", "invoice", json.loads(old)["invoice"]["number"], "-o", "json")
    assert json.loads(shown)["invoice"] == json.loads(old)["invoice"]
    (work.files / "old.json").write_text(old)
    (work.files / "new.json").write_text(closed_invoice(work.cli))
    work.cli("bill", "metering", "pull", "logs")
    for file in ("old.json", "new.json"):
        work.cli("bill", "verify", file, "--logs", "logs")


async def test_a_store_of_0_5_keeps_its_logs_checkpoints_and_invoices(
    federation: MixedFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    federation.start_old(RELEASE_0_5_0)
    last = federation.beside()
    last.install(RELEASE_0_6_1)
    # The test's own client must be able to watch the tasks of 0.5.0.
    monkeypatch.setattr("intertie.transport.client.PROTOCOL_MIN", 3)
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        work, workspace = Workload(federation, User(client)), Lab(client)
        await store_everything(work, workspace)
        invoice = closed_invoice(partial(federation.cli, old=True))
        await upgrade_twice(federation, last, work)
        assert work.cli("task", "logs", "single") == "a log\n"
        check_merged_gang_continues(work, federation)
        check_invoices(work, invoice)

        work.cli(*REGION, "drain", "west", "--leave", "--reason=test")
        destroy(federation.cluster, "west")
        for index, name in enumerate(("moved", "copied", "single", "sweep[1]")):
            work.cli("task", "outputs", name, "--download", f"out{index}")
            assert (work.files / f"out{index}/model").read_text() == "weights\n"
            assert work.cli("task", "logs", name) == "a log\n"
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
