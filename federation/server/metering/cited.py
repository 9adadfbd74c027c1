"""The grants that records cite, read one by one while a log is read; the newest are remembered.

Only what a grant says is remembered, never what was found of a record: the same grant cited by
another record is judged again. Must not judge.
"""

from federation.domain.core import GRANT
from federation.domain.tasks.ledger import RESERVATION, RESYNCED, SETTLEMENT, Reservation
from intertie.metering.grant import Grant, grant_sha256, parse_grant
from intertie.metering.observation import Observation
from intertie.model.names import shard_of_id
from intertie.ports import Clock, Store
from intertie.store.codec import decoder

REMEMBERED = 4_096
"""Records of one run follow each other, so few grants serve most records."""
_decode = decoder(Reservation)


async def observe(store: Store, clock: Clock, grant: Grant, sha256: str) -> Observation | None:
    """Read what the federation has observed of the run under a grant with digest `sha256`."""
    shard = shard_of_id(grant.task)
    settled = (SETTLEMENT, sha256)
    # The settlement is read twice because the run may end between the first two reads.
    for kind, key in (settled, (RESERVATION, sha256), settled, (SETTLEMENT, sha256 + RESYNCED)):
        body = await store.get(shard, kind, key)
        if body is not None:
            return _decode(body).observe(grant, clock.now())
    return None


class CitedGrants:
    """Finds the grant of a task by its digest.

    Args:
        store: where grants are, in the shard of their task.
        clock: limits what runs that have not ended may be billed.
    """

    def __init__(self, store: Store, clock: Clock) -> None:
        self._clock = clock
        self._store = store
        self._known: dict[tuple[int, str], Observation | None] = {}

    async def find(self, task: str, sha256: str) -> Observation | None:
        """Return the grant with its observation, or None if the task has no such grant."""
        try:
            # The shard is a part of the name: a citation from elsewhere finds nothing, and must not
            # hide the grant from the records that it is for.
            key = (shard_of_id(task), sha256)
        except ValueError:  # a task that is none of ours
            return None
        if key in self._known:
            return self._known[key]
        body = await self._store.get(key[0], GRANT, sha256)
        grant = None
        if body is not None:
            assert grant_sha256(body) == sha256, "a grant is kept under its digest"
            grant = await observe(self._store, self._clock, parse_grant(body), sha256)
        if len(self._known) >= REMEMBERED:
            del self._known[next(iter(self._known))]
        self._known[key] = grant
        return grant
