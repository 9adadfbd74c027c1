"""The pilot controller: reconcile the pilots that the queue needs with those that exist.

An adapter queries each provider periodically and sends `ProviderObserved`. The reply says what to
submit and what to cancel. The state of a job never ends a run: only the node's report or its lease
does (docs/internals/guarantees.md).
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.providers import PilotInfo, ProviderStatus
from regional.domain.effects import EffectBuffer, WakeProvider
from regional.domain.events import ProviderObserved
from regional.domain.pool.nodes import NodeAllocation, NodePool, PoolNode
from regional.domain.provider_observation import Actions, JobState
from regional.domain.provisioning.demand import Demand, DemandPlanner
from regional.domain.provisioning.provider import Pilot, ProviderState
from regional.domain.provisioning.record import ProviderRecord
from regional.domain.provisioning.startable import StartableCapacity
from regional.domain.rows import PROVIDER, SHARD
from regional.domain.scheduler.loop import SchedulingLoop
from regional.domain.settings import Site
from serverlib.model.pilots import PilotRecord
from serverlib.runtime.effects import Reply, Write

MAX_SUBMITTED = 16
"""Per round. A broken provider then fails before all of its pilots have been submitted."""
_CHECK_DELAY_NS = 20 * NS_PER_MS
_CHECK_INTERVAL_NS = 1_000 * NS_PER_MS


@dataclass(eq=False)
class PilotController:
    """Scales the pilots of all providers."""

    site: Site
    effects: EffectBuffer
    pool: NodePool
    loop: SchedulingLoop
    expected_pilots: Callable[[str, int], int]
    """Takes a provider and the pilots that it needs now, and returns how many it may need soon."""

    def __post_init__(self) -> None:
        self._providers = {
            policy.name: ProviderState(policy, self.site.declared) for policy in self.site.providers
        }
        self.startable = StartableCapacity(self.effects, self.pool, [*self._providers.values()])
        self.deadline: int | None = None
        """When the demand is next checked (boot_ns)."""
        self._next_check_ns = 0
        self.startable.update_pool_size()

    def load(self, record: ProviderRecord) -> None:
        """Load a stored row."""
        if provider := self._providers.get(record.name):
            provider.load(record)

    def on_demand_change(self) -> None:
        """Check soon whether the queue needs pilots, so that it need not wait for the next poll."""
        if self._providers and self.loop.queue and self.deadline is None:
            self.deadline = max(self.effects.now.boot_ns + _CHECK_DELAY_NS, self._next_check_ns)

    def on_node_connect(self, node: PoolNode) -> None:
        """Tell a pilot's provider that it has joined."""
        for provider in self._providers.values():
            if provider.policy.owns(node.id):
                provider.on_join(node.hardware)
                self.startable.update_pool_size()
                self.effects.emit(WakeProvider(provider.policy.name))

    def tick(self) -> None:
        """Wake the providers from which the queue needs more pilots."""
        now = self.effects.now
        if self.deadline is None or now.boot_ns < self.deadline:
            return
        self.deadline = None
        if self.loop.queue and any(each.available(now) for each in self._providers.values()):
            self._next_check_ns = now.boot_ns + _CHECK_INTERVAL_NS
            for name in self._demand().new:
                self.effects.emit(WakeProvider(name))

    def reconcile(self, event: ProviderObserved) -> None:
        """Apply an observation, and reply with the provider's `Actions`."""
        provider, now = self._providers[event.provider], self.effects.now
        record = provider.record
        before = provider.problem(), provider.limit, record
        nodes = (self.pool.nodes[name] for name in provider.pilots if name in self.pool.nodes)
        faulty = {node.id for node in nodes if node.quarantined or node.reliability.quarantined}
        provider.observe(event.observation, self.pool.pilots, faulty, now)
        if provider.record != record:
            self.effects.emit(Write(SHARD, PROVIDER, record.name, provider.record))
        self.startable.update_pool_size()
        actions = Actions(problem=provider.problem(), excluded_hosts=provider.excluded_hosts)
        if (actions.problem, provider.limit, provider.record) != before:
            self.pool.on_capacity_change()
        if event.observation.jobs is not None:
            demand = self._demand()
            submit = min(self._scale(provider, demand), MAX_SUBMITTED)
            actions = changed(actions, submit=submit, cancel=provider.cancellations(now))
        self.effects.emit(Reply(event.correlation_id, actions))

    def _demand(self) -> Demand:
        """Plan stalled providers apart, so that their pilots stay while the others are tried."""
        state, now = self.loop.cluster_state(), self.effects.now
        stalled = [each for each in self.startable.providers if each.is_stalled(now)]
        others = [each for each in self.startable.providers if each not in stalled]
        demand = Demand()
        for providers in filter(None, (others, stalled)):
            part = DemandPlanner(state, providers, now).plan()
            demand.new += part.new
            demand.needed |= part.needed
            demand.in_the_way |= part.in_the_way
        return demand

    def _scale(self, provider: ProviderState, demand: Demand) -> int:
        """Release the pilots that must go, and return how many to submit."""
        policy = provider.policy
        now = self.effects.now
        unneeded = []
        needed = 0
        for name, pilot in provider.pilots.items():
            if pilot.released:
                continue
            if pilot.has_joined and name not in self.pool.pilots:
                pilot.released = "it has left the pool"
            elif self._update_needed(pilot, demand):
                needed += 1
            elif name in self.pool.pilots and self.pool.pilots[name].leaving:
                pilot.released = self.pool.pilots[name].leaving
            elif name in demand.in_the_way:
                pilot.released = "a waiting run needs a new pilot"
            else:
                unneeded.append(pilot)
        # Spare pilots are not recorded as demand, or they would keep themselves alive.
        new = demand.new[policy.name]
        expected = self.expected_pilots(policy.name, needed + new)
        spare = max(0, expected - needed - new) if policy.scale_ahead else 0
        submit = new + max(0, spare - len(unneeded))
        if provider.needs_discovery:
            if starting := provider.starting():
                unneeded = [pilot for pilot in unneeded if pilot is not starting[0]]
            else:
                submit = max(submit, 1)
        for pilot in unneeded[spare:]:
            if now.boot_ns - pilot.needed_ns >= policy.idle_timeout_ms * NS_PER_MS:
                pilot.released = "it is idle"
        return min(submit, provider.available(now))

    def _update_needed(self, pilot: Pilot, demand: Demand) -> bool:
        """Return whether a pilot has had a run since the last query, or a run waits for it."""
        allocation = self.pool.allocations.get(pilot.job.name) or NodeAllocation()
        has_run = bool(allocation.runs) or allocation.metered_until_ms != pilot.metered_until_ms
        pilot.metered_until_ms = allocation.metered_until_ms
        if is_needed := has_run or pilot.job.name in demand.needed:
            pilot.needed_ns = self.effects.now.boot_ns
        return is_needed

    def status(self) -> list[ProviderStatus]:
        """Return the providers and their pilots."""
        now, found = self.effects.now, []
        for name, provider in self._providers.items():
            backoff_ms = (provider.retry_ns - now.boot_ns) // NS_PER_MS
            status = ProviderStatus(
                name=name,
                limit=provider.limit,
                pilots=tuple(self._info(name, pilot) for pilot in provider.pilots.values()),
                problem=provider.problem(),
                next_ms=now.utc_ms + backoff_ms if backoff_ms > 0 else 0,
            )
            found.append(status)
        return found

    def _info(self, provider: str, pilot: Pilot) -> PilotInfo:
        job = pilot.job
        record = self.pool.pilots.get(job.name) or PilotRecord(node=job.name, incarnation="")
        runs = len((self.pool.allocations.get(job.name) or NodeAllocation()).runs)
        leaving = pilot.released or record.leaving
        if job.state is JobState.ENDED or leaving:
            state = "ended" if job.state is JobState.ENDED else "leaving"
        elif self.pool.connected(job.name):
            state = "busy" if runs else "idle"
        elif pilot.has_joined:
            state = "unreachable"
        else:
            state = "pending" if job.state is JobState.PENDING else "starting"
        return PilotInfo(
            name=job.name,
            provider=provider,
            state=state,
            job_id=job.job_id,
            runs=runs,
            created_ms=pilot.created_ms,
            until_ms=record.end_ms,
            project=record.project,
            detail=leaving or job.detail,
        )
