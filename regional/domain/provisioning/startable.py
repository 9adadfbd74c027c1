"""The capacity that a region could start, for its summary, its offers and its explanations."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.units import format_millis
from regional.domain.effects import EffectBuffer
from regional.domain.jobs.job import Job
from regional.domain.pool.classes import NodeClasses
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.provider_observation import JobState, PilotJob
from regional.domain.provisioning.demand import lasts_for
from regional.domain.provisioning.provider import Pilot, ProviderState
from regional.domain.scheduler.interface import Outlook

START_MS = 5_000
"""The assumed wait for a pilot if the cluster has free resources."""
QUEUED_START_MS = 600_000
"""The assumed wait if it has none."""
_STUCK_MS = 30_000


@dataclass(eq=False)
class StartableCapacity:
    """A read-only view of the pilots that have not joined, and of those that could be submitted."""

    effects: EffectBuffer
    pool: NodePool
    providers: Sequence[ProviderState]

    def outlook(self, request: ResourceRequest, project: str, job: Job | None) -> Outlook:
        """Evaluate the providers for a request. With its `job`, also check their wall time."""
        now = self.effects.now
        slots = 0
        waits = []
        details = []
        for provider in self.providers:
            policy, detail = provider.policy, provider.problem()
            if not (policy.serves(project) and provider.slots(request, policy.max_pilots)):
                continue
            if job is not None and not lasts_for(provider, job):
                lasts = format_millis(policy.usable_ms)
                detail = f"a run gets only {lasts}; lower run.timeout, or write checkpoints"
            else:
                starting = provider.starting()
                kept = sum(not pilot.released for pilot in provider.pilots.values())
                slots += provider.slots(
                    request, provider.healthy_limit if provider.is_usable(now) else kept
                )
                if starting or provider.available(now):
                    is_soon = _starts_soon(starting, provider.capacity.free, now.boot_ns)
                    waits.append(START_MS if is_soon else QUEUED_START_MS)
                if starting:
                    detail = "; ".join(filter(None, (detail, _describe(starting[0].job))))
            if detail:
                details.append(f"provider {policy.name}: {detail}")
        return Outlook(slots=slots, wait_ms=min(waits, default=0), detail="; ".join(details))

    def classes(self, declared: Iterable[str]) -> Iterator[NodeClass]:
        """Yield the node classes of the pilots that could still join.

        A failing provider stays in the summary with nothing free. The federation then asks for an
        offer, and shows the reason of the refusal to the task's owner.
        """
        for provider in self.providers:
            count = provider.limit - sum(node.is_schedulable for node in self._joined(provider))
            if count <= 0:
                continue
            free = min(count, provider.capacity.free, provider.healthy_limit)
            free *= provider.is_usable(self.effects.now)
            classes = NodeClasses()
            classes.count(provider.template, count)
            for each in classes.summary(declared):
                yield changed(
                    each,
                    startable=count,
                    free_cpu=each.max_cpu * free,
                    free_memory=each.max_memory * free,
                    free_disk=each.max_disk * free,
                    free_blocks=dict.fromkeys(each.free_blocks if free else (), free),
                )

    def update_pool_size(self) -> None:
        """Count the pilots that could still join in the size to which the lending share applies."""
        total = Quantity()
        for provider in self.providers:
            count = max(0, provider.limit - len(self._joined(provider)))
            node = provider.template.hardware.capability
            size = Quantity(
                cpu=node.cpu * count, memory=node.memory * count, devices=len(node.devices) * count
            )
            total = total.plus(size)
        self.pool.startable = total

    def _joined(self, provider: ProviderState) -> list[PoolNode]:
        nodes, owns = self.pool.nodes, provider.policy.owns
        return [nodes[name] for name in self.pool.pilots if name in nodes and owns(name)]


def _starts_soon(starting: Sequence[Pilot], free: int, now_ns: int) -> bool:
    if any(pilot.job.state is JobState.RUNNING for pilot in starting):
        return True
    # Idle nodes may be reserved for the owner. Only a pilot that keeps waiting shows that.
    waited_ns = now_ns - min((pilot.state_since_ns for pilot in starting), default=now_ns)
    return free > 0 and waited_ns < _STUCK_MS * NS_PER_MS


def _describe(job: PilotJob) -> str:
    text = "a pilot is pending" if job.state is JobState.PENDING else "a pilot is starting"
    return f"{text} ({job.detail})" if job.detail else text
