"""The registry of open sessions with regions.

A region that reads too slowly loses its session. The next run inventory repairs lost messages.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from intertie.api.federation.v1 import session_pb2
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.condition import Condition
from serverlib.model.federation_session import (
    Beacon,
    Beacons,
    FederationHello,
    FromFederation,
    RegionHello,
)
from serverlib.rpc.outbox import Outbox
from serverlib.wire.federation_session import federation_message_to_pb

BEACON_DELAY_S = 0.5
"""How long changes of the beacon list are collected for one broadcast."""

_log = logger(__name__)


class RegionSession:
    """One stream from a region.

    Attributes:
        number: Distinguishes this session from earlier ones of the same region.
        certificate: The check of the region's certificate when the session started.
        ahead_ms: How far the region's clock was ahead when the session started.
        forwarded_by: Jurisdiction of the standby that forwards the session, or None.
        rival: An incarnation that was rejected since this session's last message.
    """

    def __init__(
        self,
        number: int,
        hello: RegionHello,
        certificate: Condition | None,
        ahead_ms: int | None,
        forwarded_by: str | None,
    ) -> None:
        self.number = number
        self.hello = hello
        self.certificate = certificate
        self.ahead_ms = ahead_ms
        self.forwarded_by = forwarded_by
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


class RegionSessions:
    """The current session of each region. `alarm` is called if two processes claim one region."""

    def __init__(self, alarm: Callable[[str], None] = lambda _: None) -> None:
        self._alarm = alarm
        self._by_region: dict[str, RegionSession] = {}
        self._count = 0
        self._beacon_timer: asyncio.TimerHandle | None = None

    def get(self, region: str) -> RegionSession | None:
        """Return a region's current session, or None."""
        return self._by_region.get(region)

    def incarnations(self) -> dict[str, str]:
        """Return the incarnation of each connected and admitted region, by region ID."""
        return {
            session.hello.region: session.hello.incarnation
            for session in self
            if session.is_welcomed
        }

    def forwarded_by(self, region: str) -> str | None:
        """Return the jurisdiction of the standby that forwards a region's session, or None."""
        session = self._by_region.get(region)
        return session.forwarded_by if session is not None else None

    def open(
        self,
        hello: RegionHello,
        certificate: Condition | None = None,
        ahead_ms: int | None = None,
        forwarded_by: str | None = None,
    ) -> RegionSession:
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
        session = self._by_region[hello.region] = RegionSession(
            self._count, hello, certificate, ahead_ms, forwarded_by
        )
        return session

    def on_message(self, session: RegionSession) -> None:
        """Note a message. It proves that a rejected rival was a duplicate, not a restart."""
        rival, session.rival = session.rival, ""
        if rival:
            _log.error(
                "ALARM: two schedulers claim the same region",
                region=session.hello.region,
                other=rival,
            )
            self._alarm("region_session_taken")

    def remove(self, session: RegionSession) -> None:
        """Close and remove a session whose stream has ended."""
        session.outbox.close()
        if self._by_region.get(session.hello.region) is session:
            del self._by_region[session.hello.region]

    def send(self, region: str, message: FromFederation, number: int | None = None) -> bool:
        """Queue a message on the session with this number, or on the current session if None.

        Returns False if that session does not exist. A message for an earlier session must not go
        out on a later one, where it could overtake the welcome.
        """
        session = self._by_region.get(region)
        if session is None or number not in (None, session.number):
            return False
        return session.send(message)

    def broadcast(self, message: FromFederation) -> None:
        """Queue a message for every region."""
        encoded = federation_message_to_pb(message)
        for session in self._by_region.values():
            if session.is_welcomed:
                session.outbox.put(encoded)

    def send_beacons(self, joined: RegionSession | None = None) -> None:
        """Send the beacon addresses to `joined` now, and soon to all if they may have changed.

        After a restart all regions connect at once. One broadcast for each would take cubic time.
        """
        if joined is not None:
            joined.send(self._list_beacons())
        if (joined is None or joined.hello.beacon) and self._beacon_timer is None:
            loop = asyncio.get_running_loop()
            self._beacon_timer = loop.call_later(BEACON_DELAY_S, self._broadcast_beacons)

    def _broadcast_beacons(self) -> None:
        self._beacon_timer = None
        self.broadcast(self._list_beacons())

    def _list_beacons(self) -> Beacons:
        hellos = (session.hello for session in self._by_region.values() if session.is_welcomed)
        return Beacons(
            beacons=tuple(Beacon(region=h.region, address=h.beacon) for h in hellos if h.beacon)
        )

    def close(self, region: str, reason: IntertieError) -> None:
        """Close a region's session, if it has one."""
        session = self._by_region.get(region)
        if session is not None:
            session.outbox.close(reason)

    async def flush(self, timeout_s: float) -> None:
        """Wait until all queued messages are sent, or until the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await asyncio.gather(
                    *(session.outbox.flushed() for session in self._by_region.values())
                )

    def close_all(self, reason: IntertieError) -> None:
        """Close all sessions."""
        for session in list(self._by_region.values()):
            session.outbox.close(reason)

    def __iter__(self) -> Iterator[RegionSession]:
        return iter(tuple(self._by_region.values()))

    def __len__(self) -> int:
        return len(self._by_region)
