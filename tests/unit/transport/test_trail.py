"""What the audit trail does while its log cannot be written, and with what strangers send."""

from typing import Any

import pytest

from intertie.api.federation.v1.join_pb2 import Credentials
from intertie.audit.actions import AUDIT_RULES
from intertie.audit.entry import AuditEntry, Kind
from intertie.audit.trail import AuditTrail
from intertie.clock import SystemClock
from intertie.ports import StoreUnavailableError
from intertie.transport.call import Call


class Log:
    """An audit log whose store may be away."""

    def __init__(self) -> None:
        self.is_away = False
        self.entries: list[AuditEntry] = []

    async def append(self, entry: AuditEntry) -> int:
        if self.is_away:
            raise StoreUnavailableError("away")
        self.entries.append(entry)
        return len(self.entries)

    async def close(self) -> None:
        """Nothing to close."""


@pytest.fixture
def log() -> Any:
    return Log()


async def test_what_could_not_be_written_is_written_when_the_store_is_back(log: Any) -> None:
    trail = AuditTrail(log, SystemClock())
    outcome = AuditEntry(kind=Kind.OUTCOME, at_ms=1, of=1, outcome="OK")
    trail.append_later(outcome)
    log.is_away = True
    await trail._flush()
    log.is_away = False
    await trail._flush()
    assert log.entries == [outcome]


async def test_an_answer_that_is_given_again_is_one_act(log: Any) -> None:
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
