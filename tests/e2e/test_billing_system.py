"""The Node example follows a real federation through restarts, a late cancel and a dispute."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import RealCluster
from tests.support.node_examples import install_node_examples
from tests.support.schemas import assert_follows_schema
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy
REGION = "suzhou-core"


class BillingSystem:
    """Runs metering.mjs as docs/billing/billing-systems.md says."""

    def __init__(self, cluster: RealCluster, directory: Path) -> None:
        self.cluster = cluster
        self.home = install_node_examples(directory)
        contexts = self.json("auth", "context", "list")["contexts"]
        context = next(each for each in contexts if each["name"] == "dev-billing-reader")
        names = {"FEDERATION": "endpoint", "SERVER_NAME": "server_name", "IDENTITY": "identity"}
        self.env = os.environ | {variable: context[key] for variable, key in names.items()}
        (self.home / "trust.policy").write_text(self.cli("bill", "metering", "trust"))
        (self.home / "grant.keys").write_text(self.cli("bill", "metering", "trust", "--grant-keys"))

    def cli(self, *arguments: str | Path) -> str:
        done = self.cluster.cli(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, *arguments: str) -> Any:
        return json.loads(self.cli(*arguments, "-o", "json"))

    def node(self, *arguments: str) -> str:
        command = ["node", "metering.mjs", *arguments]
        done = subprocess.run(
            command,
            cwd=self.home,
            env=self.env,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        return done.stdout + done.stderr

    @contextmanager
    def following(self) -> Iterator[None]:
        command = ["node", "metering.mjs", "follow"]
        with subprocess.Popen(command, cwd=self.home, env=self.env) as process:
            try:
                yield
            finally:
                process.kill()

    def stored(self) -> int:
        cursor = self.home / f"{REGION}.cursor"
        return int(json.loads(cursor.read_text())["size"]) if cursor.exists() else 0

    def wait_for_records(self, size: int) -> None:
        eventually_sync(lambda: self.stored() >= size, what=f"{size} stored records")


def _cancel_while_unreachable(system: BillingSystem, file: Path) -> str:
    file.write_text("name: long\nrun: {command: [sleep, '600']}\n")
    task = system.cli("submit", file, "-o", "name").strip()
    eventually_sync(
        lambda: system.json("task", "show", task)["state"] == "TASK_STATE_RUNNING", what="a run"
    )
    system.cluster.freeze("region")
    system.cli("task", "cancel", task)
    eventually_sync(
        lambda: not re.search(r"[\"_]REACHABLE", system.cli("region", "list", "-o", "json")),
        what="a lost session",
    )
    system.cluster.thaw("region")

    def is_rated() -> bool:
        times = system.json("bill", "statement", "--task", "long")["statement"]["times"]
        return any(each["ranks"] for each in times)

    eventually_sync(is_rated, what="the run on the statement", within_s=90)
    return task


def test_node_example_stores_each_record_once_and_reconciles_an_invoice(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.change("federation", "timing", session_timeout="8s")
    cluster.up(1)
    system = BillingSystem(cluster, tmp_path)
    copy = system.home / f"{REGION}.jsonl"
    with system.following():
        task = _cancel_while_unreachable(system, tmp_path / "task.yaml")
        system.cli("--context", "dev-admin", "admin", "rotate-keys")
        system.cli("bill", "metering", "rotate-key")
        cluster.crash("federation")
        cluster.heal()
        system.wait_for_records(system.stored() + 2)
    copy.write_bytes(copy.read_bytes() + b'{"half a record')
    system.cli("--context", "dev-billing", "bill", "close", "--early")
    system.cli("bill", "dispute", "long", "--reason", "I had cancelled it")
    system.cli("--context", f"{REGION}-operator", "bill", "credit", task, "--reason", "agreed")
    root = cluster.layout.ca
    system.cli("--context", "dev-admin", "admin", "rotate-keys", "--stolen", "--root", root)
    invoice, note = (system.json("bill", "invoice", n) for n in ("INV-000001", "CN-000002"))
    assert note["invoice"]["exact"] == f"-{invoice['invoice']['exact']}"
    with system.following():
        system.wait_for_records(note["invoice"]["close"]["logs"][REGION]["size"] + 1)
    records = copy.read_bytes().splitlines()[: system.stored()]
    assert [json.loads(each)["seq"] for each in records] == list(range(system.stored()))
    for record in records:
        assert_follows_schema("record", record)
    system.cli("bill", "metering", "pull", tmp_path / "logs")
    for document in (invoice, note):
        assert "matches the records" in system.node("reconcile", document["invoice"]["number"])
        (tmp_path / "saved.json").write_text(json.dumps(document))
        system.cli("bill", "verify", tmp_path / "saved.json", "--logs", tmp_path / "logs")

    copy.write_bytes(copy.read_bytes().replace(b'"quantity":', b'"quantity":1', 1))
    assert "cites other records" in system.node("reconcile", "INV-000001")
    cursor = system.home / f"{REGION}.cursor"
    state = json.loads(cursor.read_text())
    state["hashes"][0] = "00" * 32
    cursor.write_text(json.dumps(state))
    assert "no trusted key signed" in system.node("follow")
