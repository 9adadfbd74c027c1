"""Carry out a scheduler's plan."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import assert_never

from intertie.model.states import Outcome, Party
from intertie.rules.scheduling.settings import PreemptionRule
from regional.domain.effects import EffectBuffer
from regional.domain.execution.controller import RunController
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import job_of, occupied_rate
from regional.domain.jobs.node_reservations import booked_nodes
from regional.domain.lending.controller import Lender
from regional.domain.lending.residency import ResidencyPolicy, rejection
from regional.domain.pool.fencing import incarnation_of
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.runs import lifecycle, local_resumes, usage
from regional.domain.runs.endpoints import choose_endpoints
from regional.domain.runs.rendezvous import rendezvous_address
from regional.domain.runs.restarts import reason_to_return, with_snapshot_to_restore
from regional.domain.runs.run import PinnedSnapshot, RegionRank, StopIntent
from regional.domain.scheduler.interface import PlaceRun, PreemptRun, SchedulingPlan
from regional.domain.settings import Site
from serverlib.model.egress import RankEndpoint, has_overlay
from serverlib.rules.queue_order import PRIORITY_NAMES


@dataclass(eq=False)
class PlanApplier:
    """Turns the decisions of a plan into stored placements, and start and stop commands."""

    site: Site
    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    residency: ResidencyPolicy
    controller: RunController
    lender: Lender
    sessions: FederationSessions

    def apply(self, plan: SchedulingPlan) -> None:
        """Apply a plan that was made from the current state."""
        for decision in plan.decisions:
            run = self.runs.by_key[decision.run_key]
            match decision:
                case PlaceRun():
                    self.place(run, decision)
                case PreemptRun():
                    self._preempt(run, decision)
                case _:
                    assert_never(decision)

    def place(
        self, run: RegionRank, placement: PlaceRun, pinned: PinnedSnapshot | None = None
    ) -> None:
        """Place all ranks in one commit, or reject the run if residency forbids a node."""
        ranks, targets = self.runs.ranks(run), placement.ranks
        assert len(ranks) == len(targets) == run.resources.nodes, "each rank needs one node"
        nodes = [self.pool.nodes[target.node] for target in targets]
        assert all(node.is_schedulable for node in nodes), "the plan uses an unschedulable node"
        # A node's site can be more specific than the region's jurisdiction, so check it again.
        sites = [node.hello.site or self.site.jurisdiction for node in nodes]
        verdicts = [self.residency.check_run(run, site) for site in sites]
        for verdict in verdicts:
            if not verdict.allowed:
                self.controller.stop(run, rejection(verdict))
                return
        reason = reason_to_return(run, has_federation=bool(self.sessions.of(run).id))
        if reason and pinned is None:
            stop = StopIntent(outcome=Outcome.EVICTED, reason=reason, cause=Party.TASK)
            self.controller.stop(run, stop)
            return
        rendezvous = rendezvous_address(run, nodes[0].hello.address, self.pool.rendezvous)
        endpoints = self._endpoints(run, nodes)
        if not has_overlay(endpoints) and endpoints[0].has_range:
            rendezvous = f"{endpoints[0].address}:{endpoints[0].first_port}"
        policy_sha256 = self.residency.policy_of(run.federation).sha256
        capabilities = [node.hello.capability for node in nodes]
        rate = occupied_rate(run.resources, capabilities, targets[0].share)
        is_booked = self._is_booked(ranks, nodes)
        for i, rank in enumerate(ranks):
            node = nodes[i]
            after = lifecycle.place(
                with_snapshot_to_restore(rank, ranks),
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
                endpoint=str(endpoints[i]) if endpoints else "",
                address=node.hello.address if len(nodes) > 1 else "",
                model=usage.device_model(node.hello.capability, targets[i].devices),
                reason=targets[i].reason,
                backfill_for=placement.backfill_for,
                occupied_rate=rate,
                is_booked=is_booked,
            )
            if pinned is not None:
                after = local_resumes.resumed(after, pinned, rank.redacted_message)
            body = usage.placement_body(
                after, self.site.region, sites[i], policy_sha256, verdicts[i]
            )
            self.runs.save(rank, after, [body])
        self.controller.start(run)

    def _is_booked(self, ranks: Sequence[RegionRank], nodes: list[PoolNode]) -> bool:
        if not self.pool.reservations:
            return False
        job = job_of(ranks, self.lender.timing.notice_ms)
        booked = booked_nodes(self.pool.reservations, job, self.effects.now.utc_ms)
        return all(node.id in booked for node in nodes)

    def _endpoints(self, run: RegionRank, nodes: list[PoolNode]) -> list[RankEndpoint]:
        """Return the endpoint of each rank, or nothing if the ranks use the host's network."""
        # RDMA needs the host's network. A node is in a fabric only if its operator allows that.
        if len(nodes) == 1 or run.resources.rdma:
            return []
        addresses = [
            (hello.address, hello.capability.sandbox_tags.get("gang_network") == "filtered")
            for hello in (node.hello for node in nodes)
        ]
        return choose_endpoints(addresses, run.resources.devices, self.pool.endpoints)

    def _preempt(self, run: RegionRank, decision: PreemptRun) -> None:
        """Stop a run. The reason names no task of another project."""
        assert not run.native, "native runs are never preempted"
        priority, lending = PRIORITY_NAMES[decision.by.priority], self.lender.policy
        reason = {
            PreemptionRule.OWNER: "the owner of the pool needs its resources",
            PreemptionRule.CLASS: f"a task of a higher priority ({priority}) needs its resources",
            PreemptionRule.SHARE: "its project is above its share, and another project is waiting",
            PreemptionRule.SERVICE: "a task of the same project that has run less gets its turn",
            PreemptionRule.BACKFILL: "its resources were reserved for a task ahead of it",
        }[decision.rule]
        is_for_home = decision.by.at_home and run.is_guest
        if is_for_home:
            reason = "the region's own project needs its resources"
        is_owner = decision.by.is_native or is_for_home
        has_notice = is_for_home or (is_owner and lending.revision)
        request = StopIntent(
            outcome=Outcome.PREEMPTED,
            reason=f"preempted, because {reason}; this uses no attempt",
            cause=Party.OWNER if is_owner else Party.REGION,
            # A lending policy promises guests its notice whenever the owner takes resources back.
            notice_ms=lending.notice if has_notice else -1,
        )
        self.lender.stops.give_notice(run, request)
