"""Claims that stand though their placement was given up: nobody has said that it is dead.

A placement ends for the region when its lease is over in silence, or when its node gives up killing
it. Both rest on a kill that nobody has verified (safety.md, C3): until the node reports the death,
or comes back as one on which it cannot live, what the placement held stays taken, and the node is
shown as unfenced. The run itself is not held up by it. Must not move or end runs.
"""

from typing import TYPE_CHECKING

from intertie.model.agent_session import AgentHello, AgentRunUpdate
from intertie.model.states import RunState
from intertie.model.token import Token
from intertie.runtime.effects import Erase, Write
from intertie.values import changed
from regional.domain.nodes.pool import NodeAllocation
from regional.domain.runs.run import RegionRun, moved

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

SHARD = 0
UNFENCED = "unfenced"
"""The kind of rows: the run as it was on the node, by task, token and rank."""


class Fencing:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core

    def load(self, run: RegionRun) -> None:
        """Take a row back at the start."""
        self._core.held_by(run.node).keep(run)

    def keep(self, run: RegionRun) -> None:
        """A placement was given up, and its death is not known."""
        held = self._core.held_by(run.node)
        present = held.runs.get(run.key)
        assert present is None or present.token > run.token, "it is given up already"
        held.keep(run)
        self._core.emit(Write(SHARD, UNFENCED, _row(run), run))

    def heard(self, node: str, update: AgentRunUpdate) -> None:
        """What a node says of one: that it cannot kill it, or that it has ended: the claim goes."""
        run = self._held(node).unfenced.get(placement_of(update.task, update.token))
        if run is None:
            return
        is_over = update.state is RunState.ENDED
        if gave_up(update) or (not is_over and update.evidence.get("unkillable")):
            self.keep(changed(run, unkillable=True))
        elif is_over:
            self._drop(run)

    def attached(self, hello: AgentHello) -> list[RegionRun]:
        """A node came: drop what cannot live on it any longer; returns what must be asked after.

        What could not be killed is not asked after: that the node has forgotten it says nothing.
        """
        listed = {placement_of(run.task, run.token) for run in hello.runs}
        open_: list[RegionRun] = []
        for run in list(self._held(hello.node).unfenced.values()):
            if run.placement_id not in listed and is_dead(run, hello):
                self._drop(run)
            elif run.placement_id not in listed and not run.unkillable:
                open_.append(run)
        return open_

    def out_of_sight(self, hello: AgentHello) -> list[RegionRun]:
        """Placements that may live where this node, as it now is, can neither see nor kill them."""
        listed = {placement_of(run.task, run.token) for run in hello.runs}
        held = self._held(hello.node).runs.values()
        return [
            run
            for run in held
            if _is_elsewhere(run, hello)
            or (run.placement_id not in listed and _is_hidden(run, hello))
        ]

    def entrust(self, run: RegionRun, hello: AgentHello) -> RegionRun:
        """A run may live under this supervisor: the end of an earlier one proves nothing any
        longer.
        """
        return self._note(run, hello.machine, life_of(hello))

    def locate(self, run: RegionRun, hello: AgentHello, state: RunState) -> None:
        """A node lists a run: its machine may be renamed, its supervisor a later one than we know."""
        is_inherited = state is RunState.ENDED or run.unkillable or _is_hidden(run, hello)
        self._note(run, hello.machine, run.life if run.life and is_inherited else life_of(hello))

    def _note(self, run: RegionRun, machine: str, life: str) -> RegionRun:
        if (run.machine, run.life) == (machine, life):
            return run
        after = moved(run, run.state, machine=machine, life=life)
        self._core.change(run, after)
        return after

    def _drop(self, run: RegionRun) -> None:
        self._held(run.node).let_go(run.placement_id)
        self._core.emit(Erase(SHARD, UNFENCED, _row(run)))
        self._core.scheduling.freed()

    def _held(self, node: str) -> NodeAllocation:
        return self._core.held_by(node)


def _row(run: RegionRun) -> str:
    return f"{run.placement_id}#{run.rank}" if run.rank else run.placement_id


def gave_up(update: AgentRunUpdate) -> bool:
    """Whether a node ended a run of which processes are left, for it could not kill them.

    A run that was merely slow to die is told as `unkillable` too, but not as `lost`.
    """
    return bool(update.evidence.get("unkillable") and update.evidence.get("lost"))


def is_dead(run: RegionRun, hello: AgentHello) -> bool:
    """Whether no process can be left on this machine of a placement that it does not list.

    Another boot is proof. Another supervisor is if it has the journal of the one before it, for
    then it killed what that one had left; unless the kill failed already.
    """
    boot, _, supervisor = run.life.partition("/")
    other_supervisor = supervisor != hello.supervisor_incarnation and not _is_hidden(run, hello)
    return boot != hello.boot_id or (other_supervisor and not run.unkillable)


def _is_elsewhere(run: RegionRun, hello: AgentHello) -> bool:
    """Whether it was placed on another machine: what this one lists of it is from a copied disk.

    Containers share a boot; so only its very supervisor shows that a machine was merely renamed.
    """
    return run.life != life_of(hello) and run.machine not in ("", hello.machine)


def _is_hidden(run: RegionRun, hello: AgentHello) -> bool:
    """Whether a placement's supervisor, of the same boot, had another journal than the present one."""
    boot, _, supervisor = run.life.partition("/")
    return boot == hello.boot_id and _journal_of(supervisor) != _journal_of(
        hello.supervisor_incarnation
    )


def _journal_of(supervisor: str) -> str:
    """Of a supervisor's incarnation: its journal's id, and after the last slash its life."""
    return supervisor.rpartition("/")[0]


def life_of(hello: AgentHello) -> str:
    """Under which no process of an earlier one can live: the boot, and the life of the supervisor."""
    return f"{hello.boot_id}/{hello.supervisor_incarnation}"


def placement_of(task: str, token: Token) -> str:
    """Names one placement."""
    return f"{task}@{token}"
