"""Detection of tampering with a mirrored metering log in the replica's database."""

import sqlite3
from contextlib import closing

import pytest

from federation.app import Application
from intertie.api.federation.v1 import status_service_pb2
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.billing.metering.log.checkpoint import LogCheckpoint, sign
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Signer
from intertie.errors import Reason
from regional.domain import metering_records
from serverlib.metering.witness import build_request
from tests.support.federation_harness import FederationHarness, refusal_of

ORIGIN = "intertie.example/region/eu/metering"
SIZE = 700
CHANGED = 411


@pytest.fixture
async def billing(harness: FederationHarness, replica: Application) -> MeteringServiceStub:
    """A billing client, after a log has been mirrored and cosigned."""
    signer = Signer.from_seed(ORIGIN, b"\7" * 32)
    await harness.region(replica.address, log_vkey=signer.key.vkey).attach()
    leaves = [
        metering_records.seal(
            metering_records.heartbeat("eu", n + 1), seq=n, recorded_ms=n, salt=f"{n:032x}"
        )
        for n in range(SIZE)
    ]
    head = LogCheckpoint(ORIGIN, SIZE, CompactRange().absorb(leaves).root())
    region = MeteringServiceStub(harness.channel(replica.address, "eu:scheduler"))
    await region.PushEntries(pb.PushEntriesRequest(origin=ORIGIN, entries=leaves))
    body = build_request(0, [], sign(head, signer))
    assert (await region.AddLogCheckpoint(pb.AddLogCheckpointRequest(body=body))).status == 200
    return MeteringServiceStub(harness.channel(replica.address, "billing/bob"))


def write(harness: FederationHarness, statement: str, *values: object) -> None:
    """Modify the row of one entry directly in the database."""
    with closing(sqlite3.connect(harness.state / "store.sqlite")) as store, store:
        where = "kind = 'entry' AND key LIKE ?"
        done = store.execute(f"{statement} WHERE {where}", (*values, f"%{CHANGED:016d}"))
        assert done.rowcount == 1


def read(harness: FederationHarness) -> bytes:
    with closing(sqlite3.connect(harness.state / "store.sqlite")) as store:
        found = store.execute(
            "SELECT body FROM rows WHERE kind = 'entry' AND key LIKE ?", (f"%{CHANGED:016d}",)
        )
        return bytes(found.fetchone()[0])


async def test_statement_fails_if_an_entry_was_modified(
    harness: FederationHarness, replica: Application, billing: MeteringServiceStub
) -> None:
    req = pb.GetStatementRequest(payer="eu")
    original = read(harness)
    write(
        harness,
        "UPDATE rows SET body = ?",
        original.replace(b'"recorded_ms":411', b'"recorded_ms":412'),
    )
    refused = await refusal_of(billing.GetStatement(req))
    assert refused.reason is Reason.LOG_CHANGED
    assert ORIGIN in refused.message
    assert "A mirrored log was changed" in refused.remedy
    write(harness, "UPDATE rows SET body = ?", original)
    await billing.GetStatement(req)


async def test_statement_fails_if_an_entry_was_deleted(
    harness: FederationHarness, billing: MeteringServiceStub
) -> None:
    write(harness, "DELETE FROM rows")
    refused = await refusal_of(billing.GetStatement(pb.GetStatementRequest(payer="demo")))
    assert refused.reason is Reason.LOG_CHANGED


async def test_modified_entry_gets_no_receipt_and_raises_an_alarm(
    harness: FederationHarness, replica: Application, billing: MeteringServiceStub
) -> None:
    write(harness, "UPDATE rows SET body = ?", b"forged")
    await billing.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=CHANGED - 1))
    refused = await refusal_of(billing.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=CHANGED)))
    assert refused.reason is Reason.LOG_CHANGED
    admin = StatusServiceStub(harness.channel(replica.address, "admin/eve"))
    status = await admin.GetStatus(status_service_pb2.GetStatusRequest())
    (alarm,) = [each for each in status.conditions if each.name == "alarms"]
    # A background reader of the mirror may also find the entry, so the count can be above 1.
    assert (alarm.have.split()[0], alarm.passed) == ("log_changed", False)
    assert alarm.runbook == "A mirrored log was changed"
