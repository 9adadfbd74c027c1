"""The lease checker detects deadlines beyond the region's lease and grants by a stale leader."""

from intertie.model.token import Epoch, Token
from serverlib.model.federation_session import LeaseGrant, LeaseRenew
from tests.simulator.checkers.base import CheckerSet
from tests.simulator.checkers.leases import LeaseChecker
from tests.simulator.engine.history import Entry, MessageSent, ProcessEvent, ShardAccessed

LEASE_MS = 20_000


def _renewal(at_ms: int, seq: int) -> Entry:
    return MessageSent(at_ms, "oslo", "fed-1", LeaseRenew(seq=seq))


def _grant(at_ms: int, seq: int) -> Entry:
    return MessageSent(at_ms, "fed-1", "oslo", LeaseGrant(seq=seq, lease_ms=LEASE_MS))


def _start(at_ms: int, until_ms: int) -> Entry:
    return ProcessEvent(
        at_ms=at_ms,
        kind="start",
        region="oslo",
        node="n1",
        task="t",
        token=Token(Epoch(1, 1), 1),
        is_move=True,
        until_ms=until_ms,
    )


def _violations(*history: Entry) -> list[str]:
    checkers = CheckerSet([LeaseChecker()])
    for entry in history:
        checkers.observe(entry)
    return [violation.invariant for violation in checkers.sorted_violations]


def test_run_deadline_must_be_within_the_region_lease() -> None:
    lease = (_renewal(0, 1), _grant(2, 1))
    assert _violations(*lease, _start(1_000, 20_000)) == []
    assert _violations(*lease, _start(1_000, 20_100)) == ["I2b"]


def test_replica_must_own_the_shards_after_the_renewal_request() -> None:
    acquired = ShardAccessed(0, "acquired", 0, 1, "fed-1/1")
    held = ShardAccessed(1_001, "written", 0, 1, "fed-1/1")
    assert _violations(acquired, _renewal(1_000, 1), held, _grant(1_002, 1)) == []
    assert _violations(acquired, _renewal(1_000, 1), _grant(1_002, 1)) == ["I13"]
