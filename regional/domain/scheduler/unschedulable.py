"""Guests' runs that wait for nodes which cannot come: the federation looks for another region.

An assignment was accepted when there was room; since then nodes left, were set aside, or failed the
task and are shunned by it. Where every attached node that could run it is shunned, waiting does not
help, unless the region began just now and others may still attach: the run ends REJECTED, and the
region is out for its task. Where no attached node could run
it, they have the time of an agent's lease to come back; then it ends EVICTED, and the federation
decides again. So does one that a restored federation lets begin on no node (ADR 10). What never
started is nowhere, so nothing needs proof of death. Native runs wait.
"""

from typing import TYPE_CHECKING

from intertie.model.pool import ResourceRequest
from intertie.model.states import Outcome
from regional.domain.runs.run import StopRequest
from regional.domain.scheduler.queue import Demand
from regional.domain.scheduler.resources import Room

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
_NO_NODE = "no node that could run it is attached"
_DOUBTED = "the federation was restored, and does not know yet whether it was replaced"


class Stranded:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._since: dict[Demand, int] = {}

    @property
    def deadline(self) -> int | None:
        """When the next line has waited long enough, as boot_ns."""
        return min(self._since.values()) + self._patience_ns if self._since else None

    @property
    def _patience_ns(self) -> int:
        return self._core.timing.agent_lease_over_ms * MS

    def tick(self) -> None:
        """Look at each line of the queue; what stands in one line asks for the same."""
        now_ns = self._core.now.boot_ns
        if self._core.restore.in_progress:
            self._since.clear()
            return
        waiting = self._core.scheduling.waiting()
        self._since = {line: at for line, at in self._since.items() if line in waiting}
        for line, keys in waiting.items():
            if line.is_native:
                continue
            is_doubted = line.generation < self._core.session.min_generation
            able = set() if is_doubted else self._able(line.shape)
            if len(able - set(line.excluded)) >= line.shape.nodes:
                self._since.pop(line, None)
                continue
            since_ns = self._since.setdefault(line, now_ns)
            is_over = now_ns - since_ns >= self._patience_ns
            are_enough = len(able) >= line.shape.nodes
            if are_enough and (is_over or not self._is_new):
                shunned = ", ".join(sorted(able & set(line.excluded)))
                why = f"too few nodes that could run it are not shunned; these are: {shunned}"
                self._send_back(keys, Outcome.REJECTED, why)
            elif is_over and not are_enough:
                self._send_back(keys, Outcome.EVICTED, _DOUBTED if is_doubted else _NO_NODE)
            else:
                continue
            del self._since[line]

    @property
    def _is_new(self) -> bool:
        """Whether nodes may not have found us again since our start."""
        core = self._core
        return core.now.boot_ns - core.started_ns < self._patience_ns

    def _able(self, shape: ResourceRequest) -> set[str]:
        """Attached nodes that could run it if nothing else ran there."""
        nodes = self._core.nodes.values()
        return {node.id for node in nodes if node.is_schedulable and Room.whole(node).fits(shape)}

    def _send_back(self, keys: list[str], outcome: Outcome, why: str) -> None:
        core = self._core
        for key in keys:
            run = core.runs[key]
            assert not run.native, "the owner's own waits for the owner's nodes"
            assert not run.node, "what is on a node is not sent back by this"
            core.downward.stop(run, StopRequest(outcome=outcome, reason=why, cause="region"))
