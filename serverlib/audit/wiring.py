"""Assemble a service's audit log, audit trail, gRPC service and background sweeps."""

from collections.abc import Awaitable, Callable, Sequence

from intertie.api.federation.v1.audit_service_pb2_grpc import add_AuditServiceServicer_to_server
from intertie.base.interfaces import Clock
from serverlib.audit.heads import HeadRecorder, LogRetention
from serverlib.audit.service import AuditServicer
from serverlib.config import AuditSection
from serverlib.model.store import Store
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.log import AuditLog
from serverlib.rpc.server import Server
from serverlib.store.sweeper import Sweeper
from serverlib.wire.tokens import Tokens

PURGE_EVERY_S = 86_400.0


class Auditing:
    """All audit components of one service.

    Args:
        store: Holds the logs. The caller closes it after `stop`.
        clock: The time source.
        shards: Returns the shards of the change logs.
        config: Intervals and retention periods.
        exchange: Exchanges audit heads with another service, if there is one.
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
        self.trail = AuditTrail(self.log, clock)
        self._clock = clock
        self._shards = shards
        self._head_recorder = HeadRecorder(self.log, clock, shards)
        self._exchange = exchange
        retention = LogRetention(self.log, clock, keep_ms=config.changes, keep_audit_ms=config.keep)
        self._heads = Sweeper("log heads", self._record_heads, config.every / 1000)
        self._entries = Sweeper("log entries", retention.sweep, PURGE_EVERY_S)

    def add_to(self, server: Server, tokens: Tokens, service: str, id_: str) -> None:
        """Add AuditService to a server that has not started yet."""
        servicer = AuditServicer(
            self.log, self._clock, tokens, service=service, id_=id_, shards=self._shards
        )
        add_AuditServiceServicer_to_server(servicer, server)

    def start(self, can_purge: Callable[[], bool]) -> None:
        """Start the background tasks. Entries are purged only while `can_purge` returns true."""
        self.trail.start()
        self._heads.start()
        self._entries.start(can_purge)

    async def stop(self) -> None:
        """Flush pending entries and stop. Idempotent."""
        await self._heads.stop()
        await self._entries.stop()
        await self.trail.stop()

    async def _record_heads(self) -> int:
        deleted = await self._head_recorder.sweep()
        if self._exchange is not None:
            await self._exchange(self.log)
        return deleted
