"""Upgrade a live federation from an earlier commit, as docs/operate/upgrade.md describes."""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from intertie.errors import IntertieError
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.services.test_service import call
from tests.support.cluster import User, last_run, make_cluster
from tests.support.upgrade import OLD_COMMIT, REFUSED_COMMIT, TIMEOUT_S, MixedFederation
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="the nodes need root for their sandboxes"),
]

SMALL = {"cpu": 0.1, "memory": "128MiB", "disk": "64MiB"}
GPU = {**SMALL, "accelerators": "H100:1"}
WAIT = 'while [ ! -e "$FILES/finish" ]; do sleep 1; done'
SAVE = """
cd "$INTERTIE_CHECKPOINT_DIR"
while [ ! -e "$FILES/finish" ]; do cmp -s "$FILES/stage" stage || cp "$FILES/stage" .; sleep 1; done
"""
FAIL_THEN_RESUME = """
cd "$INTERTIE_CHECKPOINT_DIR"
if [ -e large ]; then sha256sum -c small; exit; fi
head -c 9M /dev/urandom > large; sha256sum large > small; exit 1
"""
SERVE = "echo hello > index.html; exec /usr/bin/python3 -m http.server 8123"
FETCH = """python3 -c 'import urllib.request as u; u.urlopen("http://127.0.0.1:8123").read()'"""


@pytest.fixture
def federation() -> Iterator[MixedFederation]:
    cluster = make_cluster()
    with tempfile.TemporaryDirectory(prefix="it-old-") as directory:
        Path(directory).chmod(0o755)
        try:
            yield MixedFederation(cluster, Path(directory))
        finally:
            cluster.end()


class Workload:
    """The tasks of the test by name. Each rank appends that name to `starts` when it starts."""

    def __init__(self, federation: MixedFederation, user: User) -> None:
        self.user = user
        self.cli = federation.cli
        self.files = federation.files
        self.tasks: dict[str, Task] = {}
        self.curl = ""
        self.key = ""
        (self.files / "starts").touch()
        (self.files / "starts").chmod(0o666)
        (self.files / "stage").write_text("first")

    def file(self, name: str, script: str, region: str = "east", **fields: Any) -> str:
        """Write a task file, and return its name."""
        run = {
            "command": ["/bin/sh", "-ec", f'echo {name} >> "$FILES/starts"; {script}'],
            "env": {"FILES": str(self.files)},
            **fields.pop("run", {}),
        }
        spec = {"name": name, "run": run, "resources": SMALL, "placement": {"only": [region]}}
        (self.files / f"{name}.yaml").write_text(json.dumps(spec | fields))
        return f"{name}.yaml"

    def service_file(self, name: str) -> str:
        return self.file(name, SERVE, kind="service", service={"port": 8123})

    def link_file(self, name: str, target: str) -> str:
        return self.file(name, FETCH, connect=[{"task": target, "port": 8123}])

    async def submit(self, file: str, *, old: bool = False) -> Task:
        name = self.cli("submit", file, "-o", "name", old=old).strip()
        task = await self.user.client.get_task(name)
        self.tasks[task.display_name] = task
        return task

    def deploy(self, file: str, *, old: bool = False) -> tuple[str, str]:
        """Deploy a new service, and return its curl command and its key."""
        output = self.cli("service", "deploy", file, old=old)
        return re.findall(r"curl .*", output)[0], re.findall(r"API_KEY=(\S+)", output)[0]

    async def succeeds(self, *names: str) -> None:
        for task in await self.user.wait_all([self.tasks[name] for name in names], TIMEOUT_S):
            assert task.state is TaskState.SUCCEEDED, task


def test_version_0_4_is_refused_and_left_unchanged(federation: MixedFederation) -> None:
    federation.start_old(REFUSED_COMMIT)
    cluster = federation.cluster
    listing = federation.run(["task", "list"], old=False)
    federation.cli("dev", "down", "--state", str(cluster.layout.root), old=True)
    cluster.layout.description_file.unlink()  # The fixture would refuse to read it.
    assert "same release" in listing.stderr

    def contents() -> dict[Path, bytes | None]:
        paths = cluster.layout.root.rglob("*")
        return {path: path.read_bytes() if path.is_file() else None for path in paths}

    run = partial(subprocess.run, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    modules = {"federation": "federation", "east": "regional", "east-1": "edge_agent"}
    for name, module in modules.items():
        config = cluster.layout.config(name)
        command = [sys.executable, "-m", module, "--config", str(config)]
        for key in re.findall(r"(\w+): was removed", run([*command, "--check"]).stderr):
            config.write_text(re.sub(rf"(?m)^{key} = .*", "", config.read_text()))
        before = contents()
        result = run(command)
        assert result.returncode, name
        assert "written by an older version" in result.stderr, result.stderr
        assert contents() == before, name


async def test_an_update_names_the_part_that_is_too_old(federation: MixedFederation) -> None:
    federation.start_old(OLD_COMMIT)
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        work = Workload(federation, User(client))
        task = await work.submit(work.file("long", WAIT), old=True)
        node = (await work.user.wait_running(task, TIMEOUT_S)).node
        # The last step leaves the old supervisor under a new agent.
        for upgraded, old in (("federation", "east"), ("east", node), (node, node)):
            federation.upgrade(upgraded)
            with pytest.raises(IntertieError, match=f"{old} has version 0.5"):
                await client.update_task(str(task.name), {"run.timeout": "9h"}, wait_s=TIMEOUT_S)


async def test_servers_first_upgrade_loses_and_repeats_nothing(federation: MixedFederation) -> None:
    federation.start_old(OLD_COMMIT)
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        work = Workload(federation, User(client))
        await start_work(work)
        await check_stage(work, "old")

        federation.upgrade("federation")
        await check_stage(work, "federation")

        federation.upgrade("east")
        await check_stage(work, "one-region")

        federation.upgrade("west")
        federation.upgrade("east-1")
        await check_stage(work, "one-agent")
        federation.upgrade("east-2")
        federation.upgrade("west-1")
        await check_stage(work, "agents")

        work.cli("task", "retry", "resuming", "--wait")
        await check_work_finishes(work)
        for agent in ("east-1", "east-2"):
            federation.replace_supervisor(agent)
        await check_link(work)
        await check_billing(work)


async def start_work(work: Workload) -> None:
    """Start work of every kind with the old client. It lasts until the file `finish` exists."""
    checkpoint = {"interval": "2s", "settle": "200ms"}
    resuming = work.file("resuming", FAIL_THEN_RESUME, checkpoint=checkpoint)
    failed = await work.user.wait(await work.submit(resuming, old=True), TIMEOUT_S)
    assert failed.state is TaskState.FAILED
    for file in (
        work.file("sandboxed", WAIT, run={"network": "none"}, resources=GPU),
        work.file("saving", SAVE, checkpoint=checkpoint, tolerance={"on_disconnect": "move"}),
        work.file("gang", WAIT, gang={"nodes": 2}),
        work.file("blocker", WAIT, "west", resources=GPU),
        work.file("server", SERVE, "west"),
    ):
        await work.user.wait_running(await work.submit(file, old=True), TIMEOUT_S)
    await work.submit(work.file("queued", "true", "west", resources=GPU), old=True)
    await work.submit(work.file("dependent", "true", depends_on=["gang"]), old=True)
    work.curl, work.key = work.deploy(work.service_file("site"), old=True)


async def check_stage(work: Workload, stage: str) -> None:
    """Both clients finish tasks in both regions, and the work from before the upgrade continues."""
    (work.files / "stage").write_text(stage)
    for old in (True, False):
        names = {region: f"{stage}-{region}-{int(old)}" for region in ("east", "west")}
        for region, name in names.items():
            await work.submit(work.file(name, "echo finished", region), old=old)
        await work.succeeds(*names.values())
        assert work.cli("task", "logs", names["east"], old=old) == "finished\n"
        assert "queued" in work.cli("task", "list", old=old)
    for name in ("sandboxed", "saving", "gang", "blocker", "server"):
        run = await work.user.wait_running(work.tasks[name])
        assert (run.n, run.placements) == (1, 1)
    assert not {"queued", "dependent"} & set((work.files / "starts").read_text().split())
    await eventually(lambda: call(work.curl, work.key) == "hello\n 200", what="a response")

    def is_saved() -> bool:
        with tempfile.TemporaryDirectory() as directory:
            work.cli("task", "checkpoint", "saving", "--download", directory)
            return Path(directory, "stage").read_text() == stage

    await eventually(is_saved, every_s=1, what="a new snapshot")


async def check_work_finishes(work: Workload) -> None:
    """Empty the nodes of east."""
    (work.files / "finish").touch()
    await work.succeeds(*work.tasks.keys() - {"server"})
    client = work.user.client
    for service in await client.list_services():
        await client.delete_service(service.name)
    tasks = [task async for task in client.list_tasks()]
    ending = [task for task in tasks if task.display_name != "server"]
    await work.user.wait_all(ending, TIMEOUT_S)


async def check_link(work: Workload) -> None:
    """A new task reaches a target that has run since before the upgrade."""
    await work.submit(work.link_file("linked", "server"))
    await work.succeeds("linked")
    await work.user.client.cancel_task(str(work.tasks["server"].name))
    await work.user.wait(work.tasks["server"])


async def read_records(user: User) -> list[dict[str, Any]]:
    """Return the project's records in the cosigned logs of all regions."""
    metering = user.client.metering
    records = []
    for note in await metering.checkpoints():
        origin, size, *_ = note.decode().splitlines()
        async for leaves in metering.entries(origin, 0, int(size)):
            records += [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
    return records


async def check_billing(work: Workload) -> None:
    """Each rank has started once, and is billed once for its whole time."""
    ranks = Counter([*work.tasks, "gang", "site", "resuming"])
    assert Counter((work.files / "starts").read_text().split()) == ranks

    async def has_all_ends() -> bool:
        kinds = Counter(record["kind"] for record in await read_records(work.user))
        assert kinds["run_end"] == ranks.total()
        return True

    await eventually(has_all_ends, TIMEOUT_S, every_s=1)
    records = await read_records(work.user)
    held = [record for record in records if record.get("meter") == "cpu.held_core_ms"]
    for name in ("sandboxed", "saving", "gang", "blocker", "server"):
        task = await work.user.wait(work.tasks[name])
        run = last_run(task)
        billed = sum(record["quantity"] for record in held if record["task"] == task.id)
        billed_ms = billed * 10 / ranks[name]  # Each rank has a tenth of a core.
        assert billed_ms == pytest.approx(run.ended_ms - run.started_ms, abs=5_000)
    assert any(record.get("meter") == "net.link_bytes" for record in records)

    bill = ("--context", "dev-billing", "bill")
    (invoice,) = json.loads(work.cli(*bill, "close", "--early", "-o", "json"))["invoices"]
    document = work.cli(*bill, "invoice", invoice["number"], "-o", "json", old=True)
    assert {line["region"] for line in json.loads(document)["invoice"]["lines"]} == {"east", "west"}
    (work.files / "invoice.json").write_text(document)
    work.cli(*bill, "metering", "pull", "logs")
    work.cli(*bill, "verify", "invoice.json", "--logs", "logs")
    work.cli(*bill, "verify", "logs", "--trust", "logs/trust.policy")
    work.cli("bill", "statement", old=True)
    work.cli("bill", "usage", old=True)
    work.cli(*bill, "metering", "pull", "old-logs", old=True)
