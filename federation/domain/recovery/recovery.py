"""What follows failures, as the core hands it on: retries, fences, guard, generation, and more."""

from typing import TYPE_CHECKING

from federation.domain.events import EtcdObserved
from federation.domain.regions.circuit_breaker import AcknowledgeCircuitBreaker, RegionGuard
from federation.domain.regions.leases import PlannedStop, Stopping
from federation.domain.restore.federation_resync import Recalling
from federation.domain.restore.generation import Generations
from federation.domain.restore.region_resync import Reminders
from federation.domain.tasks.duplicates import Duplicates
from federation.domain.tasks.fence import FenceRun, fence
from federation.domain.tasks.retries import RetryTask, retry

if TYPE_CHECKING:
    from federation.domain.core import FederationCore


class Recovery:
    """See the module's text."""

    def __init__(self, core: "FederationCore", mark_key: bytes) -> None:
        self._core = core
        self.guard = RegionGuard(core)
        self.generations = Generations(core, mark_key)
        self.stopping = Stopping(core)
        self.duplicates = Duplicates(core)
        self.recall = Recalling(core)
        self.reminders = Reminders(core)

    @property
    def deadline(self) -> int | None:
        """When there is something to look at, as boot_ns."""
        return self.guard.deadline

    def handle(self, event: object) -> bool:
        """Apply an event of this package; False if it is none."""
        match event:
            case RetryTask():
                retry(self._core, event)
            case FenceRun():
                fence(self._core, event)
            case PlannedStop():
                self.stopping.ordered(event)
            case EtcdObserved():
                self.guard.heard(event)
                if event.mark is not None:
                    self.generations.check_mark(event.mark, "etcd")
            case AcknowledgeCircuitBreaker():
                self.guard.acknowledge(event)
            case _:
                return False
        return True
