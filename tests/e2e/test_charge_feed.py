"""A consumer without Intertie code follows the charge feed through crashes, into DuckDB."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pytest
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent

from devcluster.faults import inject
from tests.support.cluster import RealCluster
from tests.support.waiting import eventually_sync
from tools.environment import ROOT

pytestmark = pytest.mark.heavy
REGION = "suzhou-core"
READER = "dev-billing-reader"
TARIFF = "version: dear\ncurrency: EUR\nrates: [{meter: device, price: 360}]\n"
TASK = """
name: {name}
run: {{command: [sleep, '600']}}
resources: {{accelerators: 'H100:1', cpu: 0.1, memory: 64MiB}}
"""


class Workload:
    """Drives a federation through the CLI. Both consumers keep their files in `home`."""

    def __init__(self, cluster: RealCluster, home: Path) -> None:
        self.cluster = cluster
        self.home = home
        contexts = self.json("dev", "auth", "context", "list")["contexts"]
        context = next(each for each in contexts if each["name"] == READER)
        names = {"FEDERATION": "endpoint", "SERVER_NAME": "server_name", "IDENTITY": "identity"}
        self.env = os.environ | {variable: context[key] for variable, key in names.items()}
        self.env["INTERTIE_CONFIG"] = str(cluster.layout.context_file)
        protos = ROOT / "proto/intertie/api/metering/v1"
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{protos}", "--python_out=."]
        files = ["feed_service.proto", "metering_service.proto"]
        (home / "stubs").mkdir()
        subprocess.run([*protoc, "--grpc_python_out=.", *files], cwd=home / "stubs", check=True)
        (home / "stubs/intertie.py").write_text("raise ImportError('no Intertie code')")
        keys = self.cli(READER, "bill", "metering", "trust", "--grant-keys")
        (home / "grant.keys").write_text(keys)
        self.consumer_env = self.env | {"PYTHONPATH": str(home / "stubs")}
        self.consumer = [sys.executable, str(ROOT / "examples/feed-consumer/consume.py"), "books"]
        self.feed = ["bill", "feed", "--cursor=feed.cursor", "--out=feed.jsonl"]

    def cli(self, context: str, *arguments: str) -> str:
        done = self.cluster.cli("--context", context, *arguments, cwd=self.home)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, context: str, *arguments: str) -> Any:
        return json.loads(self.cli(context, *arguments, "-o", "json"))

    @contextmanager
    def following(self) -> Iterator[None]:
        """Run the example and `bill feed`, and then kill both."""
        command = [sys.executable, "-m", "intertie.cli", "--context", READER, *self.feed, "-f"]
        with (
            (self.home / "consumer.log").open("a") as log,
            subprocess.Popen(
                [*self.consumer, "--follow"], cwd=self.home, env=self.consumer_env, stderr=log
            ) as example,
            subprocess.Popen(command, cwd=self.home, env=self.env) as ours,
        ):
            try:
                yield
                assert example.poll() is None, (self.home / "consumer.log").read_text()
                assert ours.poll() is None
            finally:
                example.kill()
                ours.kill()

    def entries(self, kind: str, task: str = "") -> list[dict[str, Any]]:
        """Wait until both consumers have an entry of this kind, and return the data of all."""

        def find() -> list[dict[str, Any]]:
            self.cli(READER, "bill", "usage")  # Otherwise, rating waits for up to 30 seconds.
            file = self.home / "feed.jsonl"
            events = map(json.loads, file.read_text().split("\n")[:-1] if file.exists() else ())
            found = [e for e in events if e["type"] == f"intertie.charge.{kind}"]
            found = [e for e in found if task in ("", e["data"].get("ResourceId"))]
            log = (self.home / "consumer.log").read_text().splitlines()
            booked = [int(line.split()[-1]) for line in log if line.startswith("booked")]
            is_booked = found and max(booked, default=0) >= int(found[-1]["sequence"])
            return [each["data"] for each in found] if is_booked else []

        return eventually_sync(find, within_s=40, what=f"an entry of kind {kind}")

    def start(self, name: str) -> str:
        (self.home / "task.yaml").write_text(TASK.format(name=name))
        task = self.cli("dev", "submit", "task.yaml", "-o", "name").strip()
        eventually_sync(
            lambda: self.json("dev", "task", "show", task)["state"] == "TASK_STATE_RUNNING",
            within_s=90,
            what="a run",
        )
        return task.rpartition("/")[2]


def _lose_two_runs(work: Workload) -> dict[str, Any]:
    """Reclaim one run, and fail the GPU of another. Return an entry of the second one's usage."""
    reclaimed = work.start("reclaimed")
    work.cli("dev", "pool", "reclaim", "--devices=2", "--now", "--reason=owner")
    credit = work.entries("credit", reclaimed)[0]
    assert Decimal(credit["BilledCost"]) < 0, "the records alone would overbill"
    work.cli("dev", "task", "cancel", reclaimed)
    (reclaim,) = work.json("dev", "pool", "lending")["reclaims"]
    work.cli("dev", "pool", "give-back", reclaim["name"].rpartition("/")[2])
    failed = work.start("failed")
    inject(work.cluster.layout.root, "agent-1", "xid", "79", device=0)
    eventually_sync(
        lambda: "HARDWARE" in work.cli("dev", "task", "show", failed, "-o", "json"),
        what="the failure",
    )
    work.cli("dev", "task", "cancel", failed)  # The region retries, and credits at the end.
    work.entries("credit", failed)
    return next(each for each in work.entries("usage", failed) if "device" in each["SkuId"])


def test_the_entries_of_each_invoice_add_up_in_duckdb(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.describe(1)
    cluster.simulate_gpus("H100:2")
    cluster.up()
    work = Workload(cluster, tmp_path)
    (tmp_path / "tariff.yaml").write_text(TARIFF)
    work.cli("dev-admin", "bill", "tariff", "publish", "tariff.yaml", "--region", REGION, "--yes")
    work.cli("dev-billing", "bill", "account", "update", "demo", "--allow-overage")
    work.cli("dev-billing", "bill", "account", "add-package", "demo", "0.05 EUR", "--id=order")

    with work.following():
        usage = _lose_two_runs(work)
    paid = work.start("paid")
    with work.following():
        work.cli("dev-admin", "admin", "rotate-keys")
        work.cli("dev", "task", "cancel", paid)
        work.entries("usage", paid)
        late = work.start("late")
        cluster.crash("region")
        cluster.crash("federation")
        cluster.start("federation")
        closed = work.json("dev-billing", "bill", "close", "--early")
        assert any("unreachable" in warning for warning in closed["warnings"])
        work.entries("close")
    cluster.heal()
    with work.following():
        work.cli("dev", "task", "cancel", late)
        adjust = ("bill", "metering", "adjust", str(usage["x_FirstLeafIndex"]), "--by=-1")
        work.cli("dev", *adjust, "--reason=idle")
        work.entries("correction")
        key = work.entries("usage", late)[-1]["x_InvoiceKey"]
        assert key != usage["x_InvoiceKey"], "late usage is on the second invoice"
        work.cli("dev", "bill", "dispute", "late", "--reason=slow")
        work.cli("dev-billing", "bill", "credit", late, "--amount=0.01 EUR", "--reason=agreed")
        work.cli("dev-billing", "bill", "close", "--early")
        work.entries("prepaid")
    _check_books(work)


def _check_books(work: Workload) -> None:
    subprocess.run(work.consumer, cwd=work.home, env=work.consumer_env, check=True)
    work.cli(READER, *work.feed)
    invoices = work.json(READER, "bill", "invoice")["invoices"]
    assert [each["number"] for each in invoices] == ["INV-000001", "CN-000002", "INV-000003"]
    checks = []
    with duckdb.connect(work.home / "books") as books:
        for invoice in invoices:
            number = invoice["number"]
            key = "SELECT invoice_key FROM entries WHERE invoice = ?"
            query = f"SELECT sum(cost) FROM entries WHERE invoice_key IN ({key})"
            assert books.execute(query, [number]).fetchone() == (Decimal(invoice["due"]),)
            document = work.cli(READER, "bill", "invoice", number, "-o", "json")
            (work.home / number).write_text(document)
            checks.append(f"--invoice={number}")
        booked = books.execute("SELECT id FROM entries ORDER BY sequence").fetchall()
    lines = (work.home / "feed.jsonl").read_bytes().splitlines()
    events = [JSONFormat().read(CloudEvent, line) for line in lines]
    assert [(event.get_id(),) for event in events] == booked
    pages = [event.get_extension("pagesignatures") for event in events]
    assert len({page.partition(":")[0] for page in pages if page}) == 2, "both keys have signed"
    work.cli(READER, "bill", "metering", "pull", "logs")
    work.cluster.down()
    work.cli(
        READER, "bill", "verify", "feed.jsonl", "--logs=logs", "--grant-keys=grant.keys", *checks
    )
