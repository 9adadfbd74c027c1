"""All that a process needs for its audit log, wired: log, trail, service and sweeps."""

from collections.abc import Awaitable, Callable, Sequence

from intertie.api.federation.v1.audit_service_pb2_grpc import add_AuditServiceServicer_to_server
from intertie.audit.heads import Citing, LogRetention
from intertie.audit.log import AuditLog
from intertie.audit.service import AuditServicer
from intertie.audit.trail import Trail
from intertie.config import AuditSection
from intertie.ports import Clock, Store
from intertie.store.sweeper import Sweeper
from intertie.transport.server import Server
from intertie.wire.tokens import Tokens

FORGET_EVERY_S = 86_400.0


class Auditing:
    """See the module's text.

    Args:
        store: where the logs are; the caller closes it after `stop`.
        clock: what time it is.
        shards: the logs of changes.
        config: how often heads are cited and told, and for how long entries are kept.
        exchange: tells another service our head; None if there is none to tell.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        shards: Callable[[], Sequence[int]],
        config: AuditSection,
        exchange: Callable[[AuditLog], Awaitable[None]] | None = None,
    ) -> None:
        self.log = AuditLog(store)
        self.trail = Trail(self.log, clock)
        self._clock = clock
        self._shards = shards
        self._citing = Citing(self.log, clock, shards)
        self._exchange = exchange
        forgetting = LogRetention(
            self.log, clock, keep_ms=config.changes, keep_audit_ms=config.keep
        )
        self._heads = Sweeper("heads of logs", self._cite, config.every / 1000)
        self._entries = Sweeper("log entries", forgetting.sweep, FORGET_EVERY_S)

    def add_to(self, server: Server, tokens: Tokens, service: str, id_: str) -> None:
        """Add the service to a server that has not started yet."""
        servicer = AuditServicer(
            self.log, self._clock, tokens, service=service, id_=id_, shards=self._shards
        )
        add_AuditServiceServicer_to_server(servicer, server)

    def start(self, may_forget: Callable[[], bool]) -> None:
        """Begin to write and cite, and to forget as soon as that is allowed."""
        self.trail.start()
        self._heads.start()
        self._entries.start(may_forget)

    async def stop(self) -> None:
        """Write what is left and end; idempotent."""
        await self._heads.stop()
        await self._entries.stop()
        await self.trail.stop()

    async def _cite(self) -> int:
        gone = await self._citing.sweep()
        if self._exchange is not None:
            await self._exchange(self.log)
        return gone
