"""The links of regions that stand now, and where messages to each are put.

A region that does not take what it is sent loses its link, and digests repair what was lost. Must
not know what the messages mean.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from intertie.api.federation.v1 import session_pb2
from intertie.errors import IntertieError, Reason, error
from intertie.model.federation_session import (
    Beacon,
    Beacons,
    FederationHello,
    FromFederation,
    RegionHello,
)
from intertie.pki.identity import ANONYMOUS, Identity
from intertie.telemetry.logs import logger
from intertie.transport.outbox import Outbox
from intertie.wire.federation_session import federation_message_to_pb

_log = logger(__name__)


class Link:
    """One stream: its number tells it from earlier ones of the region.

    `peer` is its certificate's identity; `ahead_ms` by how much its clock was ahead at the start;
    `passed_by` where the replica is that passes it on to us, None if none does. `rival` is another
    incarnation that was refused since this one last spoke.
    """

    def __init__(
        self,
        number: int,
        hello: RegionHello,
        peer: Identity,
        ahead_ms: int | None,
        passed_by: str | None,
    ) -> None:
        self.number = number
        self.hello = hello
        self.peer = peer
        self.ahead_ms = ahead_ms
        self.passed_by = passed_by
        self.is_welcomed = False
        self.rival = ""
        self.outbox: Outbox[session_pb2.FederationMessage] = Outbox()

    def send(self, message: FromFederation) -> bool:
        """Queue a message; lost if the link is closed. False before the welcome: it comes first."""
        if isinstance(message, FederationHello):
            self.is_welcomed = True
        if self.is_welcomed:
            self.outbox.put(federation_message_to_pb(message))
        return self.is_welcomed


class Links:
    """The present link of each region. `alarm` is told when two live processes are one region."""

    def __init__(self, alarm: Callable[[str], None] = lambda _: None) -> None:
        self._alarm = alarm
        self._by_region: dict[str, Link] = {}
        self._count = 0
        self._beacons = Beacons(beacons=())

    def of(self, region: str) -> Link | None:
        """The link that a region has now."""
        return self._by_region.get(region)

    def incarnations(self) -> dict[str, str]:
        """Return the incarnation of each connected and admitted region, by region ID."""
        return {link.hello.region: link.hello.incarnation for link in self if link.is_welcomed}

    def passed_by(self, region: str) -> str | None:
        """Where the replica is that passes the link of a region on to us, None if none does."""
        link = self._by_region.get(region)
        return link.passed_by if link is not None else None

    def open(
        self,
        hello: RegionHello,
        peer: Identity = ANONYMOUS,
        ahead_ms: int | None = None,
        passed_by: str | None = None,
    ) -> Link:
        """Take a new link. One of the same incarnation replaces the earlier one.

        Raises:
            IntertieError: SESSION_TAKEN; another incarnation of the region is attached.
        """
        before = self._by_region.get(hello.region)
        if before is not None and before.hello.incarnation != hello.incarnation:
            before.rival = hello.incarnation
            raise error(
                Reason.SESSION_TAKEN,
                f"Another process is attached as {hello.region} "
                f"(incarnation {before.hello.incarnation[:60]}).",
                remedy="Stop one of them; a process that died is forgotten within seconds.",
                metadata={"region": hello.region},
            )
        if before is not None:
            before.outbox.close(
                error(Reason.SESSION_TAKEN, f"{hello.region} attached again by another stream.")
            )
        self._count += 1
        link = self._by_region[hello.region] = Link(self._count, hello, peer, ahead_ms, passed_by)
        return link

    def heard(self, link: Link) -> None:
        """It has spoken: so whoever was refused beside it was a clone, not its next life."""
        rival, link.rival = link.rival, ""
        if rival:
            _log.error(
                "ALARM: two schedulers are one region", region=link.hello.region, other=rival
            )
            self._alarm("region_session_taken")

    def forget(self, link: Link) -> None:
        """A stream has ended."""
        link.outbox.close()
        if self._by_region.get(link.hello.region) is link:
            del self._by_region[link.hello.region]

    def send(self, region: str, message: FromFederation, number: int | None = None) -> bool:
        """Queue a message by the link of this number, or by whatever link the region has.

        False if there is no such link: what was meant for an earlier one must not leave on the
        next, where it would overtake the welcome.
        """
        link = self._by_region.get(region)
        if link is None or number not in (None, link.number):
            return False
        return link.send(message)

    def tell_all(self, feature: str, message: FromFederation) -> None:
        """Queue a message to every region that speaks a feature."""
        for link in self._by_region.values():
            if feature in link.hello.features:
                link.send(message)

    def tell_beacons(self, feature: str, joined: Link | None = None) -> None:
        """Tell who speaks the feature where beacons are, if that changed, and who has joined."""
        links = [link for link in self._by_region.values() if link.is_welcomed]
        named = [Beacon(region=r.region, address=r.beacon) for r in (n.hello for n in links)]
        before, self._beacons = self._beacons, Beacons(beacons=tuple(b for b in named if b.address))
        if set(before.beacons) != set(self._beacons.beacons):
            self.tell_all(feature, self._beacons)
        elif joined is not None and feature in joined.hello.features:
            joined.send(self._beacons)

    def close(self, region: str, reason: IntertieError) -> None:
        """End the stream of one region, if it has one."""
        link = self._by_region.get(region)
        if link is not None:
            link.outbox.close(reason)

    async def flushed(self, within_s: float) -> None:
        """Return when all that was queued has been sent, or after a while."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await asyncio.gather(*(link.outbox.flushed() for link in self._by_region.values()))

    def close_all(self, reason: IntertieError) -> None:
        """End every stream."""
        for link in list(self._by_region.values()):
            link.outbox.close(reason)

    def __iter__(self) -> Iterator[Link]:
        return iter(tuple(self._by_region.values()))

    def __len__(self) -> int:
        return len(self._by_region)
