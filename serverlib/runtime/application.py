"""The base class of the federation's and the region's `Application`."""

from abc import ABC, abstractmethod

from intertie.base.clock import SystemClock, SystemIds
from intertie.base.interfaces import Clock, IdSource
from serverlib.identity.bans import Bans
from serverlib.telemetry.metrics import ALARMS, RESCHEDULING_PAUSED
from serverlib.telemetry.registry import Metrics


class BaseApplication(ABC):
    """A gRPC service with a metrics port and an optional enrollment listener.

    Args:
        listen: host:port of the gRPC server. Port 0 lets the system choose.
        clock: Defaults to the system clock.
        ids: Generates IDs and secrets. Defaults to the system generator.
        bans: The ban list. Defaults to an empty one.
    """

    def __init__(
        self, listen: str, clock: Clock | None, ids: IdSource | None, bans: Bans | None
    ) -> None:
        self.bans = bans or Bans()
        self.port = 0
        self.metrics_port = 0
        self.metrics = Metrics(process=True)
        self.metrics.gauge(RESCHEDULING_PAUSED).set(0)
        self._host = listen.rpartition(":")[0]
        self._clock = clock or SystemClock()
        self._ids = ids or SystemIds()

    @property
    def address(self) -> str:
        """The gRPC address as host:port."""
        return f"{self._host}:{self.port}"

    @property
    @abstractmethod
    def join_address(self) -> str:
        """The address of the enrollment listener as host:port, or empty if it is disabled."""

    @property
    def ports(self) -> dict[str, object]:
        """The addresses and ports in use."""
        return {
            "address": self.address,
            "metrics_port": self.metrics_port,
            "join_address": self.join_address,
        }

    async def start(self) -> None:
        """Start all components. If one fails, stop those that have started."""
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    @abstractmethod
    async def stop(self) -> None:
        """Stop the components that are running. Idempotent."""

    @abstractmethod
    async def _start(self) -> None: ...

    def _alarm(self, kind: str) -> None:
        self.metrics.counter(ALARMS, kind).inc()
