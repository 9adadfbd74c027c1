"""Carry out a scheduler's plan."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import assert_never

from intertie.model.states import WaitReason
from intertie.model.task import Wait
from regional.domain.admission.residency import ResidencyPolicy, rejection
from regional.domain.effects import EffectBuffer
from regional.domain.nodes.fencing import incarnation_of
from regional.domain.nodes.pool import NodePool
from regional.domain.runs import lifecycle, usage
from regional.domain.runs.controller import RunController
from regional.domain.runs.lifecycle import transition
from regional.domain.runs.rendezvous import rendezvous_address
from regional.domain.runs.run import RegionRun
from regional.domain.runs.store import RunStore
from regional.domain.scheduler.interface import GangBlocked, PlaceRun, Plan
from regional.domain.scheduler.placement import RankPlacement
from regional.domain.settings import Site


@dataclass(eq=False)
class PlanApplier:
    """Turns the decisions of a plan into stored placements and start commands."""

    site: Site
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    residency: ResidencyPolicy
    controller: RunController

    def apply(self, plan: Plan) -> None:
        """Apply a plan that was made from the current state."""
        for decision in plan.decisions:
            run = self.runs.by_key[decision.run_key]
            match decision:
                case PlaceRun():
                    self._place(run, decision.ranks)
                case GangBlocked():
                    self._report_blocked(run, decision)
                case _:
                    assert_never(decision)

    def _place(self, run: RegionRun, targets: Sequence[RankPlacement]) -> None:
        """Place all ranks in one commit, or reject the run if residency forbids a node."""
        ranks = self.runs.ranks(run)
        assert len(ranks) == len(targets) == run.resources.nodes, "each rank needs one node"
        nodes = [self.pool.nodes[target.node] for target in targets]
        assert all(node.is_schedulable for node in nodes), "the plan uses an unschedulable node"
        # A node's site can be more specific than the region's jurisdiction, so check it again.
        sites = [node.hello.site or self.site.jurisdiction for node in nodes]
        verdicts = [self.residency.check(run.spec, site, run.request.places) for site in sites]
        for verdict in verdicts:
            if not verdict.allowed:
                self.controller.stop(run, rejection(verdict))
                return
        rendezvous = rendezvous_address(run, nodes[0].hello.address, self.pool.rendezvous)
        policy_sha256 = self.residency.policy.sha256
        for i, rank in enumerate(ranks):
            node = nodes[i]
            after = lifecycle.place(
                rank,
                node.id,
                incarnation_of(node.hello),
                targets[i].devices,
                self.effects.now,
                machine=node.hello.machine,
                metered_until_ms=node.allocation.metered_until_ms,
                rendezvous=rendezvous,
            )
            uuids = {device.index: device.uuid for device in node.hello.capability.devices}
            after = after.with_placement(
                device_uuids=tuple(uuids[index] for index in targets[i].devices),
                share=targets[i].share,
                reason=targets[i].reason,
            )
            body = usage.placement_body(
                after, self.site.region, sites[i], policy_sha256, verdicts[i]
            )
            self.runs.save(rank, after, [body])
        self.controller.start(run)

    def _report_blocked(self, run: RegionRun, blocked: GangBlocked) -> None:
        detail = (
            f"{run.resources.nodes} nodes are needed at once; "
            f"{blocked.free} of {blocked.eligible} are available now"
        )
        if run.wait is None or run.wait.detail != detail:
            wait = Wait(
                reason=WaitReason.GANG_WAIT,
                detail=detail,
                since_ms=run.wait.since_ms if run.wait is not None else self.effects.now.utc_ms,
                next="it starts when enough nodes are available, and uses none until then",
            )
            self.controller.update(run, transition(run, run.state, wait=wait))
