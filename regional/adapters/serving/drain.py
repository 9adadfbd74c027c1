"""Delay the stop command of a replica until it has finished its requests."""

import asyncio
from collections.abc import Callable, Collection
from typing import NamedTuple

from intertie.base.values import changed
from intertie.model.states import Outcome
from regional.domain.effects import ToNode
from regional.domain.serving import split_grace
from serverlib.model.agent_session import StopRun


class _Deferred(NamedTuple):
    effect: ToNode
    kill_at_s: float
    timer: asyncio.TimerHandle


class ReplicaDrains:
    """The stop commands that wait, by replica ID. `send` passes one to its node.

    Nothing here is stored. After a restart, the core sends its stop commands again.
    """

    def __init__(self, send: Callable[[ToNode], None]) -> None:
        self._send = send
        self._deferred: dict[str, _Deferred] = {}

    @property
    def replicas(self) -> frozenset[str]:
        """The replicas that are draining."""
        return frozenset(self._deferred)

    def defer(self, replica: str, effect: ToNode, stop: StopRun, request_timeout_ms: int) -> None:
        """Keep a stop command until `release`, or until its deadline. A repeat can shorten that."""
        loop = asyncio.get_running_loop()
        # A reclaim repeats the command of a cancelled replica, and does not change its outcome.
        outcome = Outcome.RECLAIMED if replica in self._deferred else stop.outcome
        limits_ms = split_grace(outcome, stop.notice_ms, request_timeout_ms)
        drain_at_s, kill_at_s = (loop.time() + ms / 1000 for ms in limits_ms)
        if (before := self._deferred.get(replica)) is not None:
            before.timer.cancel()
            drain_at_s = min(drain_at_s, before.timer.when())
            kill_at_s = min(kill_at_s, before.kill_at_s)
        timer = loop.call_at(drain_at_s, self.release, [replica])
        self._deferred[replica] = _Deferred(effect, kill_at_s, timer)

    def release(self, replicas: Collection[str]) -> None:
        """Send the stop commands of these replicas, with what is left of their grace periods."""
        for replica in replicas:
            if (deferred := self._deferred.pop(replica, None)) is not None:
                deferred.timer.cancel()
                stop = deferred.effect.message
                assert isinstance(stop, StopRun), "only stop commands are deferred"
                left_ms = int((deferred.kill_at_s - asyncio.get_running_loop().time()) * 1000)
                stop = changed(stop, notice_ms=min(stop.notice_ms, max(left_ms, 0)))
                self._send(changed(deferred.effect, message=stop))
