"""Somebody changes the federation's copy of a metering log, in the database of a live replica."""

import sqlite3
from contextlib import closing
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import status_service_pb2
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.errors import Reason
from intertie.metering import records
from intertie.metering.log.checkpoint import Checkpoint, sign
from intertie.metering.log.merkle import CompactRange
from intertie.metering.log.note import Signer
from intertie.metering.log.witness import build_request
from tests.support.federation_harness import Place, refusal_of

ORIGIN = "intertie.example/region/eu/metering"
SIZE = 700
CHANGED = 411


@pytest.fixture
async def billing(place: Place, replica: Application) -> Any:
    """What billing calls, over a log that was mirrored and cosigned."""
    signer = Signer.from_seed(ORIGIN, b"\7" * 32)
    await place.region(replica.address, log_vkey=signer.key.vkey).attach()
    leaves = [
        records.seal(records.heartbeat("eu", n + 1), seq=n, recorded_ms=n, salt=f"{n:032x}")
        for n in range(SIZE)
    ]
    head = Checkpoint(ORIGIN, SIZE, CompactRange().absorb(leaves).root())
    region = MeteringServiceStub(place.channel(replica.address, "eu:scheduler"))
    await region.PushEntries(pb.PushEntriesRequest(origin=ORIGIN, entries=leaves))
    body = build_request(0, [], sign(head, signer))
    assert (await region.AddLogCheckpoint(pb.AddLogCheckpointRequest(body=body))).status == 200
    return MeteringServiceStub(place.channel(replica.address, "billing/bob"))


def write(place: Place, change: str, *values: object) -> None:
    """Change the row of one entry beside the replica."""
    with closing(sqlite3.connect(place.state / "store.sqlite")) as store, store:
        where = "kind = 'entry' AND key LIKE ?"
        done = store.execute(f"{change} WHERE {where}", (*values, f"%{CHANGED:016d}"))
        assert done.rowcount == 1


def read(place: Place) -> bytes:
    with closing(sqlite3.connect(place.state / "store.sqlite")) as store:
        found = store.execute(
            "SELECT body FROM rows WHERE kind = 'entry' AND key LIKE ?", (f"%{CHANGED:016d}",)
        )
        return bytes(found.fetchone()[0])


async def test_no_statement_rests_on_an_entry_that_was_changed_in_the_database(
    place: Place,
    replica: Application,
    billing: MeteringServiceStub,
) -> None:
    asked = pb.GetStatementRequest(payer="demo")
    await billing.GetStatement(asked)
    true = read(place)
    write(
        place, "UPDATE rows SET body = ?", true.replace(b'"recorded_ms":411', b'"recorded_ms":412')
    )
    refused = await refusal_of(billing.GetStatement(asked))
    assert refused.reason is Reason.LOG_CHANGED
    assert ORIGIN in refused.message
    assert "A mirrored log was changed" in refused.remedy
    write(place, "UPDATE rows SET body = ?", true)
    await billing.GetStatement(asked)


async def test_no_statement_is_made_without_an_entry_that_was_deleted(
    place: Place,
    billing: MeteringServiceStub,
) -> None:
    write(place, "DELETE FROM rows")
    refused = await refusal_of(billing.GetStatement(pb.GetStatementRequest(payer="demo")))
    assert refused.reason is Reason.LOG_CHANGED


async def test_a_changed_record_gets_no_receipt_and_the_status_says_what_to_do(
    place: Place,
    replica: Application,
    billing: MeteringServiceStub,
) -> None:
    write(place, "UPDATE rows SET body = ?", b"forged")
    await billing.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=CHANGED - 1))
    refused = await refusal_of(billing.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=CHANGED)))
    assert refused.reason is Reason.LOG_CHANGED
    admin = StatusServiceStub(place.channel(replica.address, "admin/eve"))
    told = await admin.GetStatus(status_service_pb2.GetStatusRequest())
    (alarm,) = [each for each in told.conditions if each.name == "alarms"]
    assert (alarm.have, alarm.passed) == ("log_changed 1", False)
    assert alarm.runbook == "A mirrored log was changed"
