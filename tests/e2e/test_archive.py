"""The life of a log: a close, the archive, pruning and a key rotation.

See docs/billing/retention.md.
"""

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.log.receipt import check_receipt
from intertie.billing.metering.log.trust import parse_trust
from intertie.sdk.client import Client
from intertie.sdk.metering.client import MeteringClient
from tests.support.cluster import RealCluster, connect
from tests.support.waiting import eventually

ORIGIN = "intertie.example/region/suzhou-core/metering"


def first_row(cluster: RealCluster, service: str, kind: str) -> str:
    """Return the lowest key of a kind in a service's store, or "" if it has no such row."""
    with closing(sqlite3.connect(cluster.layout.process(service) / "store.sqlite")) as store:
        return store.execute("SELECT min(key) FROM rows WHERE kind = ?", [kind]).fetchone()[0] or ""


async def wait_for_record(metering: MeteringClient, kind: str) -> dict[str, Any]:
    async def find() -> dict[str, Any]:
        for note in await metering.checkpoints():
            async for leaves in metering.entries(ORIGIN, 0, int(note.split(b"\n")[1])):
                for record in (json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)):
                    if record["kind"] == kind:
                        return dict(record)
        return {}

    return await eventually(find, what=f"a cosigned {kind} record")


@pytest.mark.heavy
async def test_invoice_and_receipts_verify_after_pruning_and_a_key_rotation(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.change("region", "retention", records="0s")
    cluster.change("region", "blob", gc_interval="200ms")
    cluster.up(1)
    archive, config = cluster.layout.root / "archive", cluster.layout.context_file

    def cli(*arguments: str | Path, context: str = "dev-billing") -> str:
        done = cluster.cli("--context", context, *arguments, cwd=tmp_path)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    async with (
        connect(cluster) as user,
        Client.from_context("dev-billing", config=config) as billing,
    ):
        metering = billing.metering
        await user.wait(await user.submit("sleep 0.2"))
        seq = (await wait_for_record(metering, "run_end"))["first_seq"]
        old_receipt = await metering.receipt(ORIGIN, seq)
        (invoice,) = json.loads(cli("bill", "close", "--early", "-o", "json"))["invoices"]
        (tmp_path / "invoice.json").write_text(
            cli("bill", "invoice", invoice["number"], "-o", "json")
        )

        (log,) = json.loads(cli("bill", "metering", "archive", "-o", "json"))["logs"]
        assert log["archived"] > seq
        assert first_row(cluster, "federation", "grant") == ""
        assert first_row(cluster, "federation", "entry") in ("", f"{ORIGIN}/{log['archived']:016d}")
        await eventually(
            lambda: int(first_row(cluster, "region", "leaves") or log["archived"]) > seq,
            what="the region prunes its log",
        )
        cli("bill", "verify", "invoice.json", "--logs", archive)
        cli("bill", "verify", archive, "--trust", archive / "trust.policy")

        key = NoteKey.parse(
            json.loads(cli("bill", "metering", "rotate-key", "-o", "json", context="dev"))["vkey"]
        )
        assert (await wait_for_record(metering, "key_rotation"))["new_vkey"] == key.vkey
        trust = parse_trust((await metering.trust_file()).decode())
        assert check_receipt(old_receipt, trust).opened.log_key == trust.logs[0] != key
        assert check_receipt(await metering.receipt(ORIGIN, seq), trust).opened.log_key == key

        # A restart continues the pruned log with the new key.
        cluster.crash("region")
        (before,) = await metering.checkpoints()
        cluster.heal()

        async def has_grown() -> bool:
            return await metering.checkpoints() != (before,)

        await eventually(has_grown, what="a new checkpoint")
    cli("bill", "metering", "pull", "logs")
    cli("bill", "verify", "invoice.json", "--logs", "logs")
    cluster.end()
