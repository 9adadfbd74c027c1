"""A replica's session in etcd: the key `replicas/<id>/session`, and the ban list watch.

If another live process holds the key, an alarm is raised. A restarted process takes over its own
key immediately, because its locked state directory lists its earlier incarnations. A restored
directory has no such list, so that process waits for the old lease to expire. An etcd outage does
not stop sessions, runs, submissions or metering, and bans stay in effect.
"""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path

from federation.adapters.ban_watcher import BanWatcher
from intertie.base import lookup
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import InfrastructureError
from intertie.identity.files import read_private, write_private
from serverlib.etcd.claims import incarnation_of
from serverlib.etcd.interface import Membership
from serverlib.etcd.registration import Registration, RegistrationStatus
from serverlib.identity.bans import Bans

MAX_INCARNATIONS = 8
"""Number of earlier incarnations to remember. Leases of older ones have long expired."""
POLL_S = 0.25
SLACK_S = 2.0
"""Extra time for etcd to respond and to expire a lease."""

_log = logger(__name__)


class ReplicaSession:
    """Holds the session key and watches the ban list.

    Args:
        client: The etcd client. `stop` closes it.
        clock: The local clock, used for the fence.
        key: The session key.
        incarnation: Identifies this run of the process.
        bans: The in-memory ban list to keep in sync.
        earlier: This replica's earlier incarnations, which are known to be dead.
        ttl_s: How long the key outlives the process.
        on_taken: Called if another live process holds the key.
        body: Additional data to store in the key.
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
        on_taken: Callable[[], None],
        body: bytes = b"",
    ) -> None:
        self._client = client
        self._clock = clock
        self._key = key
        self._on_taken = on_taken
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
            on_change=self._on_status,
        )

    @property
    def is_held(self) -> bool:
        """Whether this process certainly holds the key now."""
        return self._registration.is_held(self._clock.now())

    async def has_live_holder(self) -> bool:
        """Return whether another process holds the key for longer than a dead process could.

        Returns False as soon as the key is free or etcd does not respond.
        """
        until_ns = self._clock.now().boot_ns + (self._ttl_s + SLACK_S) * 1e9
        if not await self._is_held_by_other():
            return False
        _log.warning("waiting for another process's session to expire", key=self._key)
        while await self._is_held_by_other():
            if self._clock.now().boot_ns >= until_ns:
                return True
            await asyncio.sleep(POLL_S)
        return False

    async def _is_held_by_other(self) -> bool:
        try:
            async with asyncio.timeout(SLACK_S):
                entry = await self._client.get(self._key)
        except InfrastructureError, TimeoutError:
            return False
        return entry is not None and incarnation_of(entry.value) not in self._earlier

    def start(self, *, wait_for_expiry: bool = False) -> None:
        """Start in the background. With `wait_for_expiry`, first let a stale session expire."""
        if wait_for_expiry:
            self._waiting = asyncio.create_task(self._start_later(), name=f"wait for {self._key}")
        else:
            self._registration.start()
        self._bans.start()

    async def _start_later(self) -> None:
        await self.has_live_holder()  # the registration reports a live holder
        self._registration.start()

    async def stop(self) -> None:
        """Release the key, so that a successor need not wait for it to expire."""
        if self._waiting is not None:
            self._waiting.cancel()
            await asyncio.wait([self._waiting])
        await self._bans.stop()
        await self._registration.close()
        await self._client.close()

    def _on_status(self, status: RegistrationStatus) -> None:
        if status is RegistrationStatus.TAKEN:
            _log.error(
                "ALARM: another live process holds this replica's session in etcd", key=self._key
            )
            self._on_taken()
        else:
            _log.info("etcd session", status=status.value)


def remember_incarnation(directory: Path, incarnation: str) -> tuple[str, ...]:
    """Record this incarnation and return the earlier ones, oldest first.

    The caller must hold the state directory's lock, which proves that they are dead.
    """
    path = directory / "incarnations.json"
    earlier = tuple(json.loads(read_private(path))) if lookup.exists(path) else ()
    incarnations = [*earlier[-MAX_INCARNATIONS:], incarnation]
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)  # missing with a remote store
    write_private(path, json.dumps(incarnations).encode())
    return earlier
