"""Track unfenced placements: those that the region has abandoned without proof that they are dead.

The region abandons a placement when the lease of its unreachable node expires, or when the node
fails to kill it. Neither verifies the kill (docs/internals/guarantees.md, C3). The resources
therefore stay allocated until the node reports the end, or reconnects in a state that proves it.
The run itself does not wait for this.
"""

from dataclasses import dataclass

from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import SHARD, UNFENCED
from regional.domain.runs.lifecycle import transition
from regional.domain.runs.run import RegionRank, placement_id
from serverlib.model.agent_session import AgentHello, AgentRunUpdate
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Erase, Write


@dataclass(eq=False)
class Fencing:
    """Stores unfenced placements, and tracks under which supervisor each placement may be alive."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool

    def add_unfenced(self, run: RegionRank) -> None:
        """Keep the resources of an abandoned placement allocated."""
        allocation = self.pool.allocation(run.node)
        current = allocation.runs.get(run.key)
        assert current is None or current.token > run.token, "the placement is still current"
        allocation.add_unfenced(run)
        self.pool.mark_changed(run.node)
        self.effects.emit(Write(SHARD, UNFENCED, _row_key(run), run))
        if run.placement.unkillable:  # Runs that wait for its resources must look elsewhere.
            self.pool.on_capacity_change()

    def on_run_update(self, node_id: str, update: AgentRunUpdate) -> None:
        """Release an unfenced placement that has ended, or note that it cannot be killed."""
        run = self.pool.allocation(node_id).unfenced.get(placement_id(update.task, update.token))
        if run is None:
            return
        has_ended = update.state is RunState.ENDED
        if kill_failed(update) or (not has_ended and update.evidence.get(Evidence.UNKILLABLE)):
            self.add_unfenced(run.with_placement(unkillable=True))
        elif has_ended and not (run.placement.unkillable and _has_no_record(update)):
            self.release(run)

    def on_node_connect(self, hello: AgentHello) -> None:
        """Release the unfenced placements that the node's hello proves dead."""
        for run in self._unlisted(hello):
            if is_dead(run, hello):
                self.release(run)

    def release_all(self, node_id: str) -> None:
        """Release the unfenced placements of a node that will never get work again."""
        for run in list(self.pool.allocation(node_id).unfenced.values()):
            self.release(run)

    def unconfirmed_placements(self, hello: AgentHello) -> list[RegionRank]:
        """Return the unfenced placements that the node does not list but can confirm dead.

        Unkillable ones are left out, because their processes can outlive the node's record.
        """
        return [run for run in self._unlisted(hello) if not run.placement.unkillable]

    def uncontrollable_runs(self, hello: AgentHello) -> list[RegionRank]:
        """Return the node's runs that may be alive where it can neither see nor kill them."""
        listed = _listed_placements(hello)
        return [
            run
            for run in self.pool.runs_on(hello.node)
            if _is_on_other_machine(run, hello)
            or (run.placement_id not in listed and _has_other_journal(run, hello))
        ]

    def bind_to_supervisor(self, run: RegionRank, hello: AgentHello) -> RegionRank:
        """Record that a run may start under the node's current supervisor, and return it.

        From then on, the end of the previous supervisor no longer proves that the run is dead.
        """
        return self._set_location(run, hello.machine, incarnation_of(hello))

    def on_run_listed(self, run: RegionRank, hello: AgentHello, state: RunState) -> None:
        """Update a run that a node lists: its machine ID or its supervisor may have changed."""
        previous = run.placement.incarnation
        is_inherited = (
            state is RunState.ENDED or run.placement.unkillable or _has_other_journal(run, hello)
        )
        incarnation = previous if previous and is_inherited else incarnation_of(hello)
        self._set_location(run, hello.machine, incarnation)

    def _set_location(self, run: RegionRank, machine: str, incarnation: str) -> RegionRank:
        if (run.placement.machine, run.placement.incarnation) == (machine, incarnation):
            return run
        after = transition(run.with_placement(machine=machine, incarnation=incarnation), run.state)
        self.runs.save(run, after)
        return after

    def _unlisted(self, hello: AgentHello) -> list[RegionRank]:
        listed, unfenced = _listed_placements(hello), self.pool.allocation(hello.node).unfenced
        return [run for run in unfenced.values() if run.placement_id not in listed]

    def release(self, run: RegionRank) -> None:
        """Free the resources of an unfenced placement."""
        self.pool.allocation(run.node).remove_unfenced(run.placement_id)
        self.pool.mark_changed(run.node)
        self.effects.emit(Erase(SHARD, UNFENCED, _row_key(run)))
        self.pool.on_capacity_change()


def incarnation_of(hello: AgentHello) -> str:
    """Return the boot ID and supervisor incarnation of a node as one string."""
    return f"{hello.boot_id}/{hello.supervisor_incarnation}"


def kill_failed(update: AgentRunUpdate) -> bool:
    """Return whether a node has ended a run although some of its processes are still alive.

    A run that was only slow to die is also reported as `unkillable`, but not as `lost`.
    """
    return bool(update.evidence.get(Evidence.UNKILLABLE) and update.evidence.get(Evidence.LOST))


def _has_no_record(update: AgentRunUpdate) -> bool:
    """Return whether a node reports a run as ended only because it does not know the run.

    A node purges a run whose end was acknowledged, even if its processes are still alive.
    """
    return bool(update.evidence.get(Evidence.LOST)) and not update.started_ms


def is_dead(run: RegionRank, hello: AgentHello) -> bool:
    """Return whether a hello proves that a placement, which it does not list, is dead.

    A reboot is proof. So is a new supervisor that has its predecessor's journal, because it kills
    all leftover processes. The latter does not apply if a kill has already failed.
    """
    boot_id, _, supervisor = run.placement.incarnation.partition("/")
    is_successor = supervisor != hello.supervisor_incarnation and not _has_other_journal(run, hello)
    return boot_id != hello.boot_id or (is_successor and not run.placement.unkillable)


def _is_on_other_machine(run: RegionRank, hello: AgentHello) -> bool:
    """Return whether the run was placed on another machine, as when a node's disk was cloned.

    Containers share a boot ID, so only the same supervisor proves that a machine was just renamed.
    """
    is_same_supervisor = run.placement.incarnation == incarnation_of(hello)
    return not is_same_supervisor and run.placement.machine not in ("", hello.machine)


def _has_other_journal(run: RegionRank, hello: AgentHello) -> bool:
    """Return whether the run started in this boot, under a supervisor with a different journal."""
    boot_id, _, supervisor = run.placement.incarnation.partition("/")
    is_same_journal = _journal_id(supervisor) == _journal_id(hello.supervisor_incarnation)
    return boot_id == hello.boot_id and not is_same_journal


def _journal_id(supervisor_incarnation: str) -> str:
    return supervisor_incarnation.rpartition("/")[0]


def _listed_placements(hello: AgentHello) -> set[str]:
    return {placement_id(run.task, run.token) for run in hello.runs}


def _row_key(run: RegionRank) -> str:
    return f"{run.placement_id}#{run.rank}" if run.rank else run.placement_id
