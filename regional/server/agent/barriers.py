"""Let the ranks of a gang wait for each other, so that they take their snapshots at one instant.

Nothing here is stored. After a restart the ranks begin again, and the core commits only snapshots
that name the same instant.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.base.interfaces import Clock
from intertie.errors import Reason, error
from regional.domain.pool.run_store import staged_ranks
from regional.domain.runs.run import RegionRank
from serverlib.runtime.view import CommittedView

_RECHECK_S = 1.0


@dataclass(eq=False)
class _Waiter:
    request: pb.AwaitRanksRequest
    instant_ms: asyncio.Future[int] = field(default_factory=asyncio.Future)


class GangBarriers:
    """The waiting ranks of all gangs. `view` returns the region's committed rows."""

    def __init__(self, view: Callable[[], CommittedView], clock: Clock) -> None:
        self._view = view
        self._clock = clock
        self._waiting: dict[str, _Waiter] = {}
        """By the key of the rank."""

    async def wait(self, node: str, request: pb.AwaitRanksRequest) -> int:
        """Return a UTC time that all ranks get, or 0 if they must begin again. Raises NOT_FOUND."""
        own = next((rank for rank in self._ranks(request) if rank.node == node), None)
        if own is None:
            raise error(Reason.NOT_FOUND, f"Node {node} holds no such run.")
        waiter = self._waiting[own.key] = _Waiter(request)
        try:
            while self._waiting.get(own.key) is waiter:
                self._release(self._ranks(request))
                await asyncio.wait([waiter.instant_ms], timeout=_RECHECK_S)
        finally:
            if self._waiting.get(own.key) is waiter:
                del self._waiting[own.key]
        return waiter.instant_ms.result() if waiter.instant_ms.done() else 0

    def _ranks(self, request: pb.AwaitRanksRequest) -> list[RegionRank]:
        ranks = (rank for rank in staged_ranks(self._view().values) if rank.task == request.task)
        return [
            rank for rank in ranks if rank.token.epoch.n == request.run and not rank.preparation
        ]

    def _release(self, ranks: list[RegionRank]) -> None:
        requests = {r.key: self._waiting[r.key].request for r in ranks if r.key in self._waiting}
        # A rank that waits for a verdict cannot come. The others' offers will be out of step.
        running = (rank for rank in ranks if rank.is_live and not rank.placement.exited)
        expected = {rank.key for rank in running if not rank.placement.offer_pending}
        is_wanted = any(each.is_wanted for each in requests.values())
        is_wanted |= any(rank.is_live and rank.placement.offer_pending for rank in ranks)
        if len({request.step for request in requests.values()}) > 1:
            for key, request in requests.items():
                if request.step != pb.SNAPSHOT_STEP_READY:
                    self._waiting.pop(key).instant_ms.set_result(0)
        elif expected <= requests.keys() and is_wanted:
            now_ms = self._clock.now().utc_ms
            for key in requests:
                self._waiting.pop(key).instant_ms.set_result(now_ms)
