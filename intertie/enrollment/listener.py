"""The port for those who join, on a server of its own: whoever has taken it stops nothing else.

A replica may come to serve at any time, and by then another process may sit on this port. Clients
and regions are served all the same; the port is tried again until it is free. Must not know any
service.
"""

import asyncio
from collections.abc import Iterable

from intertie.errors import IntertieError
from intertie.model.condition import Condition
from intertie.ports import Now
from intertie.telemetry.logs import logger
from intertie.transport.server import Server

AGAIN_S = 5.0

_log = logger(__name__)


class JoinListener:
    """See the module's text.

    Args:
        server: not started; gets the services of those who join.
        address: host:port; port 0 lets the kernel choose. Empty: nobody can join here.
        subject: of the condition: the replica or region.
        again_s: how long to wait before the port is tried again.
    """

    def __init__(
        self, server: Server, address: str, subject: str, *, again_s: float = AGAIN_S
    ) -> None:
        self.server = server
        self.address = address
        self._subject = subject
        self._again_s = again_s
        self._refused = ""
        self._task: asyncio.Task[None] | None = None
        if address:
            self._bind()

    async def start(self) -> None:
        """Serve, now or as soon as the port is free."""
        if self._refused:
            _log.warning("nobody can join; trying again", problem=self._refused)
            self._task = asyncio.create_task(self._wait(), name="door")
        elif self.address:
            await self.server.start()

    async def stop(self) -> None:
        """Close it; whoever joins asks again. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None
        await self.server.stop(0)

    async def conditions(self, _: Now) -> Iterable[Condition]:
        """Whether anybody can join here; nothing to tell where nobody should."""
        if not self.address:
            return []
        return [
            Condition(
                subject=self._subject,
                name="joining",
                need=f"served at {self.address}",
                have=self._refused or "served",
                passed=not self._refused,
                runbook="Nobody can join",
            )
        ]

    async def _wait(self) -> None:
        while self._refused:
            await asyncio.sleep(self._again_s)
            self._bind()
        await self.server.start()
        _log.info("who joins is served", address=self.address)

    def _bind(self) -> None:
        try:
            port = self.server.listen(self.address, anonymous=True)
        except IntertieError as problem:
            self._refused = problem.message
        else:
            self._refused = ""
            self.address = f"{self.address.rpartition(':')[0]}:{port}"
