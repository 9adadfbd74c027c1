"""Upgrade a live federation from an earlier commit, as docs/operate/upgrade.md describes."""

import json
import os
import re
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.errors import IntertieError
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.e2e.services.test_service import call
from tests.support.cluster import User, last_run, make_cluster
from tests.support.upgrade import TIMEOUT_S, MixedFederation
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
SERVE = "echo hello > index.html; exec /usr/bin/python3 -m http.server 8123"
FETCH = """python3 -c 'import urllib.request as u; u.urlopen("http://127.0.0.1:8123").read()'"""
OLD_REGION = "upgrade the region"
OLD_AGENT = "upgrade its agent"


@pytest.fixture
def federation() -> Iterator[MixedFederation]:
    cluster = make_cluster()
    with tempfile.TemporaryDirectory(prefix="it-old-") as directory:
        Path(directory).chmod(0o755)
        try:
            federation = MixedFederation(cluster, Path(directory))
            federation.start_old()
            yield federation
        finally:
            cluster.end()


class Workload:
    """The tasks of the test by name. Each rank appends that name to `starts` when it starts."""

    def __init__(self, federation: MixedFederation, user: User) -> None:
        self.user = user
        self.cli = federation.cli
        self.refusal = federation.refusal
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

    def service_file(self, name: str, **settings: Any) -> str:
        return self.file(name, SERVE, kind="service", service={"port": 8123, **settings})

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

    async def waits(self, name: str, reason: str) -> None:
        """Check that a task has never been assigned, and that `explain` gives the reason."""

        def is_explained() -> bool:
            assert reason in self.cli("task", "explain", name)
            return True

        await eventually(is_explained, every_s=1)
        assert not (await self.user.client.find_task(name)).runs


async def test_servers_first_upgrade_loses_and_repeats_nothing(federation: MixedFederation) -> None:
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        work = Workload(federation, User(client))
        await start_work(work)
        await check_stage(work, "old")

        federation.upgrade("federation")
        await check_stage(work, "federation")
        await check_features_with_old_regions(work)

        feed = work.files / "grid.json"
        feed.write_text('{"g_per_kwh": 310}')
        with federation.cluster.layout.config("east").open("a") as config:
            config.write(f'\n[grid]\nsource = "{feed}"\n')
        federation.upgrade("east")
        await check_stage(work, "one-region")
        await check_features_with_old_agents(work)

        federation.upgrade("west")
        federation.upgrade("east-1")
        await check_stage(work, "one-agent")
        federation.upgrade("east-2")
        federation.upgrade("west-1")
        await check_stage(work, "agents")
        await check_features_with_old_supervisors(work)

        await check_work_finishes(work)
        for agent in ("east-1", "east-2"):
            federation.replace_supervisor(agent)
        await check_link(work)
        await check_billing(work)


async def start_work(work: Workload) -> None:
    """Start work of every kind with the old client. It lasts until the file `finish` exists."""
    assert "No such command" in work.refusal("workspace", "list", old=True)
    checkpoint = {"interval": "2s", "settle": "200ms"}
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


async def check_features_with_old_regions(work: Workload) -> None:
    variant = {"variants": [{"when": {}, "env": {"CHOSEN": "yes"}}]}
    for file in (
        work.file("variant", '[ "$CHOSEN" = yes ]', run=variant),
        work.file("spread", "true", placement={"spread": True}, array=2),
        work.file("bf16", "true", requires=["bf16"], resources=GPU),
    ):
        await work.submit(file)
    size = ("--cpu=0.1", "--memory=128MiB", "--disk=64MiB")
    work.cli("workspace", "create", "lab", *size, "--region=east", "--no-wait")
    for name in ("variant", "spread", "bf16", "lab"):
        await work.waits(name, OLD_REGION)
    settings = {"models": ["m"], "cors": ["*"], "public": True, "websockets": 4}
    for field, value in settings.items():
        refusal = work.refusal("service", "deploy", work.service_file("new", **{field: value}))
        assert f"service.{field}" in refusal
        assert OLD_REGION in refusal
    limited = ("site", "limited", "--requests-per-minute=1")
    assert OLD_REGION in work.refusal("service", "key", "create", *limited)
    assert "too old" in work.refusal("submit", work.link_file("refused", "server"))
    await check_tunnels_are_refused(work)


async def check_tunnels_are_refused(work: Workload) -> None:
    assert work.cli("task", "exec", "sandboxed", "--", "echo", "inside") == "inside\n"
    assert "too old" in work.refusal("task", "cp", "stage", "sandboxed:copy")
    assert "too old" in work.refusal("task", "ssh", "sandboxed", "--", "true")
    with pytest.raises(IntertieError, match="too old"):
        await work.user.client.connect_port(str(work.tasks["sandboxed"].name), 8123)


async def check_features_with_old_agents(work: Workload) -> None:
    await work.succeeds("variant", "spread", "bf16")
    await work.waits("lab", OLD_AGENT)
    work.cli("service", "deploy", work.service_file("model", models=["m"]), "--no-wait")
    await work.waits("model", OLD_AGENT)
    curl, key = work.deploy(work.service_file("app", cors=["https://a.example"]))
    response = call(f"{curl} -i -H 'Origin: https://a.example'", key)
    assert "access-control-allow-origin: https://a.example" in response
    key = work.cli("service", "key", "create", "app", "limited", "--requests-per-minute=1").strip()
    await eventually(lambda: call(curl, key).endswith(" 429"), what="the key's limit")
    assert "too old" in work.refusal("submit", work.link_file("refused", "saving"))
    await check_tunnels_are_refused(work)


async def check_features_with_old_supervisors(work: Workload) -> None:
    await work.submit(work.link_file("linked", "server"))
    await work.waits("linked", "supervisor")
    await work.user.client.wait_for_workspace("lab")
    work.cli("task", "cp", "stage", "lab:copy")
    work.cli("workspace", "stop", "lab")
    work.cli("workspace", "start", "lab")
    assert work.cli("task", "ssh", "lab", "--", "cat", "copy") == "agents"
    await eventually(lambda: "READY" in work.cli("service", "show", "model"), every_s=1)

    # An old agent has started this run, so its sandbox lacks the account for SSH.
    stream = await work.user.client.connect_port(str(work.tasks["server"].name), 8123)
    await stream.write(b"GET / HTTP/1.0\r\n\r\n")
    assert (await stream.read()).startswith(b"HTTP/1.0 200")
    stream.close()
    assert "older agent" in work.refusal("task", "ssh", "server", "--", "true")
    work.cli("task", "cp", "stage", "server:copy")


async def check_work_finishes(work: Workload) -> None:
    """Empty the nodes of east."""
    (work.files / "finish").touch()
    await work.succeeds(*work.tasks.keys() - {"server", "linked"})
    client = work.user.client
    await client.delete_workspace("lab")
    for service in await client.list_services():
        await client.delete_service(service.name)
    tasks = [task async for task in client.list_tasks()]
    ending = [task for task in tasks if task.display_name not in ("server", "linked")]
    await work.user.wait_all(ending, TIMEOUT_S)


async def check_link(work: Workload) -> None:
    """The waiting task reaches a target that has run since before the upgrade."""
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
    ranks = Counter([*work.tasks, "gang", "spread", "site", "app", "model"])
    assert Counter((work.files / "starts").read_text().split()) == ranks

    async def has_all_ends() -> bool:
        kinds = Counter(record["kind"] for record in await read_records(work.user))
        assert kinds["run_end"] == ranks.total() + 2  # The workspace has run twice.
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
    assert any("grid_mg_per_kwh" in record for record in records)
    assert any(record.get("meter") == "net.link_bytes" for record in records)

    bill = ("--context", "dev-billing", "bill")
    (invoice,) = json.loads(work.cli(*bill, "close", "--early", "-o", "json"))["invoices"]
    document = work.cli(*bill, "invoice", invoice["number"], "-o", "json", old=True)
    assert {line["region"] for line in json.loads(document)["invoice"]["lines"]} == {"east", "west"}
    (work.files / "invoice.json").write_text(document)
    work.cli(*bill, "metering", "pull", "logs")
    work.cli(*bill, "verify", "invoice.json", "--logs", "logs")
    work.cli(*bill, "metering", "verify", "logs", "--trust", "logs/trust.policy")
    work.cli("bill", "statement", old=True)
    work.cli("bill", "usage", old=True)
    assert "Upgrade the client" in work.refusal(*bill, "metering", "pull", "old-logs", old=True)
