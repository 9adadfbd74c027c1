"""Look up the grants that usage records cite."""

from federation.domain.tasks.ledger import RESERVATION, RESYNCED, SETTLEMENT, Reservation
from intertie.metering.grant import Grant
from intertie.metering.observation import Observation
from intertie.model.names import shard_of_id
from intertie.ports import Clock, Store
from intertie.store.codec import decoder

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
