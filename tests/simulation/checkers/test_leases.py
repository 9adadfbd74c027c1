"""The lease checker detects deadlines beyond the region's lease and grants by a stale leader."""

from intertie.model.federation_session import LeaseGrant, LeaseRenew
from intertie.model.token import Epoch, Token
from intertie.twin.checkers.base import Judge
from intertie.twin.checkers.leases import Leases
from intertie.twin.engine.history import Entry, Lived, Owned, Sent

LEASE_MS = 20_000


def _asked(at_ms: int, seq: int) -> Entry:
    return Sent(at_ms, "oslo", "fed-1", LeaseRenew(seq=seq))


def _granted(at_ms: int, seq: int) -> Entry:
    return Sent(at_ms, "fed-1", "oslo", LeaseGrant(seq=seq, lease_ms=LEASE_MS))


def _began(at_ms: int, until_ms: int) -> Entry:
    return Lived(
        at_ms=at_ms,
        what="start",
        region="oslo",
        node="n1",
        task="t",
        token=Token(Epoch(1, 1), 1),
        is_move=True,
        until_ms=until_ms,
    )


def _found(*history: Entry) -> list[str]:
    judge = Judge([Leases()])
    for entry in history:
        judge.see(entry)
    return [violation.invariant for violation in judge.found]


def test_run_deadline_must_be_within_the_region_lease() -> None:
    lease = (_asked(0, 1), _granted(2, 1))
    assert _found(*lease, _began(1_000, 20_000)) == []
    assert _found(*lease, _began(1_000, 20_100)) == ["I2b"]


def test_replica_must_own_the_shards_after_the_renewal_request() -> None:
    taken = Owned(0, "acquired", 0, 1, "fed-1/1")
    held = Owned(1_001, "written", 0, 1, "fed-1/1")
    assert _found(taken, _asked(1_000, 1), held, _granted(1_002, 1)) == []
    assert _found(taken, _asked(1_000, 1), _granted(1_002, 1)) == ["I13"]
