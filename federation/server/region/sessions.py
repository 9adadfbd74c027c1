"""The registry of open sessions with regions.

A region that reads too slowly loses its session. The next run inventory repairs lost messages.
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
    """One stream from a region.

    Attributes:
        number: Distinguishes this session from earlier ones of the same region.
        peer: The identity in the region's certificate.
        ahead_ms: How far the region's clock was ahead when the session started.
        forwarded_by: Jurisdiction of the standby that forwards the session, or None.
        rival: An incarnation that was rejected since this session's last message.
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
        """Queue a message. Return False if the welcome, which must be first, is not sent yet.

        Messages for a closed session are dropped.
        """
        if isinstance(message, FederationHello):
            self.is_welcomed = True
        if self.is_welcomed:
            self.outbox.put(federation_message_to_pb(message))
        return self.is_welcomed


class Links:
    """The current session of each region. `alarm` is called if two processes claim one region."""

    def __init__(self, alarm: Callable[[str], None] = lambda _: None) -> None:
        self._alarm = alarm
        self._by_region: dict[str, Link] = {}
        self._count = 0
        self._beacons = Beacons(beacons=())

    def of(self, region: str) -> Link | None:
        """Return a region's current session, or None."""
        return self._by_region.get(region)

    def incarnations(self) -> dict[str, str]:
        """Return the incarnation of each connected and admitted region, by region ID."""
        return {link.hello.region: link.hello.incarnation for link in self if link.is_welcomed}

    def passed_by(self, region: str) -> str | None:
        """Return the jurisdiction of the standby that forwards a region's session, or None."""
        link = self._by_region.get(region)
        return link.passed_by if link is not None else None

    def open(
        self,
        hello: RegionHello,
        peer: Identity = ANONYMOUS,
        ahead_ms: int | None = None,
        passed_by: str | None = None,
    ) -> Link:
        """Register a new session. It replaces an earlier session of the same incarnation.

        Raises:
            IntertieError: SESSION_TAKEN if another incarnation of the region is connected.
        """
        before = self._by_region.get(hello.region)
        if before is not None and before.hello.incarnation != hello.incarnation:
            before.rival = hello.incarnation
            raise error(
                Reason.SESSION_TAKEN,
                f"Another process is attached as {hello.region} "
                f"(incarnation {before.hello.incarnation[:60]}).",
                remedy="Stop one of them. The session of a dead process expires within seconds.",
                metadata={"region": hello.region},
            )
        if before is not None:
            before.outbox.close(
                error(Reason.SESSION_TAKEN, f"{hello.region} opened a newer session.")
            )
        self._count += 1
        link = self._by_region[hello.region] = Link(self._count, hello, peer, ahead_ms, passed_by)
        return link

    def heard(self, link: Link) -> None:
        """Note a message. It proves that a rejected rival was a duplicate, not a restart."""
        rival, link.rival = link.rival, ""
        if rival:
            _log.error(
                "ALARM: two schedulers claim the same region", region=link.hello.region, other=rival
            )
            self._alarm("region_session_taken")

    def forget(self, link: Link) -> None:
        """Close and remove a session whose stream has ended."""
        link.outbox.close()
        if self._by_region.get(link.hello.region) is link:
            del self._by_region[link.hello.region]

    def send(self, region: str, message: FromFederation, number: int | None = None) -> bool:
        """Queue a message on the session with this number, or on the current session if None.

        Returns False if that session does not exist. A message for an earlier session must not go
        out on a later one, where it could overtake the welcome.
        """
        link = self._by_region.get(region)
        if link is None or number not in (None, link.number):
            return False
        return link.send(message)

    def tell_all(self, feature: str, message: FromFederation) -> None:
        """Queue a message for every region that supports a feature."""
        for link in self._by_region.values():
            if feature in link.hello.features:
                link.send(message)

    def tell_beacons(self, feature: str, joined: Link | None = None) -> None:
        """Send the beacon addresses to all regions if they changed, otherwise only to `joined`."""
        links = [link for link in self._by_region.values() if link.is_welcomed]
        named = [Beacon(region=r.region, address=r.beacon) for r in (n.hello for n in links)]
        before, self._beacons = self._beacons, Beacons(beacons=tuple(b for b in named if b.address))
        if set(before.beacons) != set(self._beacons.beacons):
            self.tell_all(feature, self._beacons)
        elif joined is not None and feature in joined.hello.features:
            joined.send(self._beacons)

    def close(self, region: str, reason: IntertieError) -> None:
        """Close a region's session, if it has one."""
        link = self._by_region.get(region)
        if link is not None:
            link.outbox.close(reason)

    async def flushed(self, within_s: float) -> None:
        """Wait until all queued messages are sent, or until the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await asyncio.gather(*(link.outbox.flushed() for link in self._by_region.values()))

    def close_all(self, reason: IntertieError) -> None:
        """Close all sessions."""
        for link in list(self._by_region.values()):
            link.outbox.close(reason)

    def __iter__(self) -> Iterator[Link]:
        return iter(tuple(self._by_region.values()))

    def __len__(self) -> int:
        return len(self._by_region)
