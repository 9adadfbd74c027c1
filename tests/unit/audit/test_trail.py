"""The audit trail during a store outage, and for replayed calls."""

from typing import Any

import pytest

from intertie.api.federation.v1.join_pb2 import Credentials
from intertie.base.clock import SystemClock
from intertie.base.interfaces import StoreUnavailableError
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import Call
from serverlib.rpc.methods import AUDIT_RULES


class Log:
    """A fake audit log that can be made unavailable."""

    def __init__(self) -> None:
        self.is_unavailable = False
        self.entries: list[AuditEntry] = []

    async def append(self, entry: AuditEntry) -> int:
        if self.is_unavailable:
            raise StoreUnavailableError("away")
        self.entries.append(entry)
        return len(self.entries)

    async def close(self) -> None:
        """Nothing to close."""


@pytest.fixture
def log() -> Any:
    return Log()


async def test_buffered_entries_are_written_after_an_outage(log: Any) -> None:
    trail = AuditTrail(log, SystemClock())
    outcome = AuditEntry(kind=AuditEntryKind.OUTCOME, at_ms=1, of=1, outcome="OK")
    trail.append_later(outcome)
    log.is_unavailable = True
    await trail._flush()
    log.is_unavailable = False
    await trail._flush()
    assert log.entries == [outcome]


async def test_replayed_call_is_recorded_once(log: Any) -> None:
    trail = AuditTrail(log, SystemClock())
    method = "/intertie.api.federation.v1.EnrollmentService/RenewCertificate"
    context: Any = None
    call = Call(method, False, context, None, SystemClock().now())
    answers = iter("aabb")

    async def renew() -> Credentials:
        return Credentials(serial=next(answers))

    for _ in range(4):
        await trail.record(call, AUDIT_RULES[method], renew)
    assert [entry.subject for entry in log.entries] == ["a", "b"]
