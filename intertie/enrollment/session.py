"""A replica in etcd: a session key holds its incarnation, and the ban list is followed.

The key is `replicas/<id>/session`. Another live incarnation there is
refused with an alarm. A process that was killed takes its own session over at once, because the
state directory, which only one process can lock, remembers its incarnations. One that was
restored remembers none, and waits for the session to end. Loss of etcd stops nothing: links, runs,
submissions and the log go on, and what was banned stays banned.
"""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path

from intertie.enrollment.ban_watcher import BanWatcher
from intertie.errors import InfrastructureError
from intertie.etcd.claims import incarnation_of
from intertie.etcd.port import Membership
from intertie.etcd.registration import Registration, Standing
from intertie.pki.bans import Bans
from intertie.pki.files import read_private, write_private
from intertie.ports import Clock
from intertie.telemetry.logs import logger

KEPT = 8
"""Earlier incarnations that are remembered; a lease of the one before these is long over."""
LOOK_EVERY_S = 0.25
SLACK_S = 2.0
"""For etcd to answer, and to notice that a lease is over."""

_log = logger(__name__)


class Session:
    """See the module's text.

    Args:
        client: the cluster.
        clock: for the local fence.
        key: of the session.
        incarnation: of this process.
        bans: kept as etcd says.
        earlier: our own incarnations that are surely dead.
        ttl_s: how long the session outlives us.
        taken: called if another live process has it.
        body: what the key tells beside the incarnation.
    """

    def __init__(
        self,
        client: Membership,
        clock: Clock,
        key: str,
        incarnation: str,
        *,
        bans: Bans,
        earlier: tuple[str, ...],
        ttl_s: int,
        taken: Callable[[], None],
        body: bytes = b"",
    ) -> None:
        self._client = client
        self._clock = clock
        self._key = key
        self._taken = taken
        self._earlier = earlier
        self._ttl_s = ttl_s
        self._waiting: asyncio.Task[None] | None = None
        self._bans = BanWatcher(client, bans)
        self._registration = Registration(
            client,
            clock,
            key,
            incarnation=incarnation,
            body=body,
            ttl_s=ttl_s,
            supersedes=earlier,
            on_change=self._changed,
        )

    @property
    def is_held(self) -> bool:
        """Whether the session is surely ours now."""
        return self._registration.is_held(self._clock.now())

    async def has_rival(self) -> bool:
        """Whether another's session stands for longer than that of a dead process can.

        Returns as soon as there is none, or etcd does not answer.
        """
        until_ns = self._clock.now().boot_ns + (self._ttl_s + SLACK_S) * 1e9
        if not await self._is_anothers():
            return False
        _log.warning("waiting for the session of another process to end", key=self._key)
        while await self._is_anothers():
            if self._clock.now().boot_ns >= until_ns:
                return True
            await asyncio.sleep(LOOK_EVERY_S)
        return False

    async def _is_anothers(self) -> bool:
        try:
            async with asyncio.timeout(SLACK_S):
                entry = await self._client.get(self._key)
        except (InfrastructureError, TimeoutError):
            return False
        return entry is not None and incarnation_of(entry.value) not in self._earlier

    def start(self, *, patiently: bool = False) -> None:
        """Begin both, in the background; `patiently`: when a dead process's session has ended."""
        if patiently:
            self._waiting = asyncio.create_task(self._start_later(), name=f"wait for {self._key}")
        else:
            self._registration.start()
        self._bans.start()

    async def _start_later(self) -> None:
        await self.has_rival()  # who is found and told of by the registration
        self._registration.start()

    async def stop(self) -> None:
        """Give the session up, so that a successor need not wait for it."""
        if self._waiting is not None:
            self._waiting.cancel()
            await asyncio.wait([self._waiting])
        await self._bans.stop()
        await self._registration.close()
        await self._client.close()

    def _changed(self, standing: Standing) -> None:
        if standing is Standing.TAKEN:
            _log.error("ALARM: another live process has our session in etcd", key=self._key)
            self._taken()
        else:
            _log.info("etcd session", standing=standing.value)


def remember_incarnation(directory: Path, incarnation: str) -> tuple[str, ...]:
    """Write our incarnation down; returns those of earlier processes, newest last.

    Only while the state directory is locked by this process: that is what makes them surely dead.
    """
    path = directory / "incarnations.json"
    earlier = tuple(json.loads(read_private(path))) if path.exists() else ()
    kept = [*earlier[-KEPT:], incarnation]
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)  # a store elsewhere makes none
    write_private(path, json.dumps(kept).encode())
    return earlier
