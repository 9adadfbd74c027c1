"""What a tenure asks of etcd, and what comes of it, as an event for the tenure.

Awaits nothing but the membership: `registration` runs it with asyncio, the simulator in virtual
time. Must not decide anything; that is in `tenure`.
"""

from collections.abc import Callable, Collection

from intertie.errors import InfrastructureError
from intertie.etcd import lease_session
from intertie.etcd.claims import claim_session, incarnation_of, session_value
from intertie.etcd.errors import (
    EtcdRefusedError,
    EtcdUnavailableError,
    LeaseGoneError,
    SessionTakenError,
)
from intertie.etcd.port import Membership
from intertie.ports import Clock

Step = (
    lease_session.Grant
    | lease_session.Claim
    | lease_session.Renew
    | lease_session.Check
    | lease_session.Revoke
)


class Steps:
    """See the module's text.

    Args:
        membership: where.
        clock: the local clock, for when a request was sent.
        key: the key to hold.
        incarnation: identifies this run of this process; stands in the first line of the value.
        body: what else the value tells.
        supersedes: earlier incarnations that are known to be dead.
        failed: told of each step that got no answer, or was refused.
    """

    def __init__(
        self,
        membership: Membership,
        clock: Clock,
        key: str,
        *,
        incarnation: str,
        body: bytes,
        supersedes: Collection[str],
        failed: Callable[[InfrastructureError], None],
    ) -> None:
        self.key = key
        self.rival: SessionTakenError | None = None
        """Who has the key, if a claim was refused."""
        self._membership = membership
        self._clock = clock
        self._failed = failed
        self._value = session_value(incarnation, body)
        self._ours = frozenset({incarnation, *supersedes})

    async def take(self, effect: Step) -> lease_session.Event | None:
        """Do one thing in etcd; what came of it, None if that is no news."""
        lease = 0 if isinstance(effect, lease_session.Grant) else effect.lease
        try:
            return await self._do(effect)
        except LeaseGoneError:
            return lease_session.LeaseGone(lease)
        except (EtcdUnavailableError, EtcdRefusedError) as fault:
            self._failed(fault)
            return None if isinstance(effect, lease_session.Check) else lease_session.Failed(lease)

    async def _do(self, effect: Step) -> lease_session.Event | None:
        match effect:
            case lease_session.Grant():
                return await self._grant(effect.ttl_s)
            case lease_session.Claim():
                return await self._claim(effect.lease)
            case lease_session.Renew():
                return await self._renew(effect.lease, effect.within_ns / lease_session.NANO)
            case lease_session.Check():
                entry = await self._membership.get(self.key)
                mine = entry is not None and entry.lease == effect.lease
                return None if mine else lease_session.KeyGone(effect.lease)
            case lease_session.Revoke():
                await self._membership.revoke(effect.lease)
                return None

    async def _grant(self, ttl_s: int) -> lease_session.Event:
        sent_ns = self._clock.now().boot_ns
        granted = await self._membership.grant(ttl_s)
        return lease_session.Granted(granted.lease, granted.ttl_s, sent_ns)

    async def _claim(self, lease: int) -> lease_session.Event:
        holder = await claim_session(self._membership, self.key, self._value, lease, self._ours)
        if holder is None:
            return lease_session.Claimed(lease)
        self.rival = SessionTakenError(holder, incarnation_of(holder.value))
        return lease_session.Refused(lease)

    async def _renew(self, lease: int, within_s: float) -> lease_session.Event:
        sent_ns = self._clock.now().boot_ns
        renewed = await self._membership.renew(lease, timeout_s=within_s)
        return lease_session.Renewed(lease, renewed.ttl_s, sent_ns)
