"""The observed state of one provider: its pilots, its capacity and its backoff.

Only its `ProviderRecord` is stored. The cluster's job list is the record of the pilots, so a region
that restarts at any moment adopts them all.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, replace

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.model.texts import abbreviated
from intertie.model.units import format_millis
from regional.domain.derived_tags import NodeHistory, derive_tags
from regional.domain.placement.resources import Hardware, NodeResources
from regional.domain.provider_observation import (
    JobState,
    PilotCapacity,
    PilotJob,
    ProviderObservation,
)
from regional.domain.provisioning.record import ProviderRecord, lasting_capability
from regional.domain.settings import ProviderPolicy
from serverlib.model.pilots import MAX_QUEUE_WAIT_MS
from serverlib.rules.capability.topology import domain_of, required_level

FIRST_BACKOFF_MS = 10_000
MAX_BACKOFF_MS = 600_000
MEMORY_MS = 3_600_000
"""How long a provider without pilots keeps its last failure and its last pilot's exact state."""
MAX_DISCOVERY_FAILURES = 5
"""After this many failed pilots, only a waiting task starts another."""
_MAX_TEXT = 300


@dataclass(slots=True)
class Pilot:
    """One job of a provider. `_ns` fields use the boot clock."""

    job: PilotJob
    created_ms: int
    state_since_ns: int
    needed_ns: int
    """When it last had a run, or a queued run was waiting for it."""
    metered_until_ms: int = 0
    """The end of its last run. A change shows a run that began and ended between two queries."""
    has_joined: bool = False
    is_adopted: bool = True
    """Whether an earlier process submitted it, perhaps with other settings."""
    released: str = ""
    """Why the region no longer wants it, or empty."""
    next_cancel_ns: int = 0


class ProviderState:
    """Tracks one provider. `declared` has the tags that the operator declares for all nodes."""

    def __init__(self, policy: ProviderPolicy, declared: Mapping[str, str]) -> None:
        self.policy = policy
        self.pilots: dict[str, Pilot] = {}
        self.capacity = PilotCapacity(total=policy.max_pilots, free=0)
        self.error = "the cluster has not answered yet"
        """Why the provider cannot be used. The next successful query clears it."""
        self.failure = ""
        """Why the last pilot failed. The next pilot that joins clears it."""
        self.failures = 0
        self.retry_ns = 0
        self._backoff_ms = 0
        self._active_ns = 0
        self._declared = declared
        self._new_hardware: dict[str, Hardware] = {}
        """That of the pilots that have connected, until a query shows their hosts."""
        self.record = ProviderRecord(name=policy.name, settings_digest=policy.settings_digest)
        self.excluded_hosts: tuple[str, ...] = ()
        self.template = self._expected_node()
        """An empty pilot, as configured or as the last one that joined described itself."""

    def load(self, record: ProviderRecord) -> None:
        """Load the stored row, unless it describes other settings."""
        if record.settings_digest == self.policy.settings_digest:
            self.record = record
            self.template = self._expected_node()

    def _expected_node(self) -> NodeResources:
        capability = self.policy.capability
        if self.record.capability is not None:
            capability = lasting_capability(self.record.capability, capability)
        tags = derive_tags(capability, NodeHistory(), self._declared)
        if self.record.capability is None:
            tags = {**tags, **self.policy.tags}
        return NodeResources(Hardware.of(self.policy.name, capability, tags))

    @property
    def needs_discovery(self) -> bool:
        """Whether it needs a pilot just to find out what its hosts offer."""
        is_known = self.record.capability is not None or self._new_hardware
        return not is_known and self.failures < MAX_DISCOVERY_FAILURES

    @property
    def limit(self) -> int:
        """How many pilots the provider may have."""
        return min(self.policy.max_pilots, self.capacity.total)

    @property
    def healthy_limit(self) -> int:
        """`limit` without the unused part of the excluded hosts."""
        hosts = self.excluded_hosts
        lost = sum(self.capacity.hosts.get(host, 0) for host in hosts)
        used = sum(not p.released and p.job.host in hosts for p in self.pilots.values())
        return min(self.limit, self.capacity.total - lost + used)

    def problem(self) -> str:
        """Return why the provider is unusable or last failed, or an empty string."""
        too_small = "" if self.capacity.total else "no usable node can hold a pilot"
        if self.error or not self.excluded_hosts:
            return self.error or self.failure or too_small
        reason = self.failure or self.record.exclusions[self.excluded_hosts[-1]].reason
        which = "excluded nodes" if self.healthy_limit else "all nodes are excluded"
        return f"{reason} ({which}: {abbreviated(sorted(self.excluded_hosts))})"

    def is_stalled(self, now: Now) -> bool:
        """Return whether a pilot has waited in the cluster's queue for `pending_timeout`."""
        since_ns = now.boot_ns - self.policy.pending_timeout_ms * NS_PER_MS
        pending = (pilot for pilot in self.starting() if pilot.job.state is JobState.PENDING)
        return any(pilot.state_since_ns <= since_ns for pilot in pending)

    def is_usable(self, now: Now) -> bool:
        """Return whether pilots may be submitted now."""
        return not self.error and now.boot_ns >= self.retry_ns

    def available(self, now: Now) -> int:
        """Return how many more pilots may be submitted now."""
        alive = sum(pilot.job.state is not JobState.ENDED for pilot in self.pilots.values())
        return max(0, self.healthy_limit - alive) if self.is_usable(now) else 0

    def starting(self) -> list[Pilot]:
        """Return the pilots that are expected to join."""
        return [p for p in self.pilots.values() if not (p.has_joined or p.released)]

    def slots(self, request: ResourceRequest, pilots: int) -> int:
        """Return how many runs of a request fit on a number of empty pilots."""
        node = self.template
        domain = domain_of(node.hardware.location, request, required_level(request))
        if pilots < request.nodes or domain is None:
            return 0
        ranks = max(node.max_ranks(request, kind, ()) for kind in node.devices)
        return pilots * ranks // request.nodes

    def empty_node(self, node_id: str) -> NodeResources:
        """Return a stand-in for a pilot that has not joined yet."""
        return NodeResources(replace(self.template.hardware, id=node_id))

    def on_join(self, hardware: Hardware) -> None:
        """End the backoff. The next query shows the pilot's host, and applies its hardware."""
        self._new_hardware[hardware.id] = hardware
        pilot = self.pilots.get(hardware.id)
        if pilot is None or not pilot.has_joined:
            self.failure = ""
            self.retry_ns = 0
            self._backoff_ms = 0
        if pilot is not None:
            pilot.has_joined = True

    def observe(
        self, seen: ProviderObservation, joined: Container[str], faulty: Container[str], now: Now
    ) -> None:
        """Apply a query. `joined` has the pilots in the pool, and `faulty` the quarantined ones."""
        self.error, self.capacity = _shorten(seen.error), seen.capacity or self.capacity
        if seen.jobs is None:
            return
        if seen.submit_error:
            self._fail(f"a pilot could not be submitted: {seen.submit_error}", now)
        jobs = {job.name: job for job in seen.jobs}
        expected = {*self.pilots, *seen.submitted}
        for name in sorted({*expected, *jobs}):
            job = jobs.get(name) or PilotJob(name=name, state=JobState.ENDED, detail="not listed")
            pilot = self.pilots.setdefault(name, Pilot(job, now.utc_ms, now.boot_ns, now.boot_ns))
            if (job.state, job.host) != (pilot.job.state, pilot.job.host):
                pilot.state_since_ns, pilot.next_cancel_ns = now.boot_ns, 0
            pilot.job, pilot.has_joined = job, pilot.has_joined or name in joined
            pilot.is_adopted &= name not in seen.submitted
            if name in self._new_hardware and job.state is not JobState.PENDING:
                self._learn(pilot, self._new_hardware.pop(name), now)
            if name in faulty:
                self._exclude(pilot, "a pilot or its device was quarantined", now)
            if name in expected and (failure := self._start_failure(pilot, now)):
                pilot.released = self._fail(failure, now)
                self._exclude(pilot, pilot.released, now)
            elif job.state is JobState.ENDED and not pilot.released:
                pilot.released = "its job has ended"
            if name not in jobs:
                del self.pilots[name]
        self._new_hardware = {n: each for n, each in self._new_hardware.items() if n in jobs}
        # Slurm refuses to exclude a node that it no longer has.
        known = self.capacity.hosts or self.record.exclusions
        self.excluded_hosts = tuple(
            host
            for host, exclusion in self.record.exclusions.items()
            if host in known and now.utc_ms < exclusion.until_ms
        )
        if self.pilots or seen.submit_error:
            self._active_ns = now.boot_ns
        elif now.boot_ns - self._active_ns > MEMORY_MS * NS_PER_MS:
            self.template = self._expected_node()
            self.failure = ""
            self._backoff_ms = 0

    def _learn(self, pilot: Pilot, hardware: Hardware, now: Now) -> None:
        """Advertise what a pilot has, unless its host is worse than the others."""
        host = pilot.job.host
        if missing := self.record.missing_on(host, hardware.capability, now.utc_ms):
            if not pilot.is_adopted:
                self._exclude(pilot, _shorten(f"a pilot lacked {abbreviated(missing)}"), now)
            return
        self.template = NodeResources(replace(hardware, saturated=(), signals=None))
        if not pilot.is_adopted:
            found = hardware.capability
            self.record = changed(self.record, capability=found, found_on=host, found_ms=now.utc_ms)

    def _exclude(self, pilot: Pilot, reason: str, now: Now) -> None:
        self.record = self.record.with_failure(pilot.job.host, reason, now.utc_ms)

    def cancellations(self, now: Now) -> tuple[str, ...]:
        """Return the released pilots. One that stays listed is cancelled again later."""
        due = [p for p in self.pilots.values() if p.released and p.next_cancel_ns <= now.boot_ns]
        for pilot in due:
            pilot.next_cancel_ns = now.boot_ns + 2 * self.policy.grace_ms * NS_PER_MS
        return tuple(pilot.job.name for pilot in due)

    def _start_failure(self, pilot: Pilot, now: Now) -> str:
        if pilot.has_joined or pilot.released:
            return ""
        job, policy = pilot.job, self.policy
        waited_ms = (now.boot_ns - pilot.state_since_ns) // NS_PER_MS
        detail = f": {job.detail}" if job.detail else ""
        if job.state is JobState.ENDED:
            return f"a pilot ended before it joined{detail}"
        # In the queue, a pilot keeps its place for as long as its token is valid.
        timeout_ms = policy.pending_timeout_ms if job.host else MAX_QUEUE_WAIT_MS
        if job.state is JobState.PENDING and waited_ms >= timeout_ms:
            return f"a pilot was pending for {format_millis(timeout_ms)}{detail}"
        if job.state is JobState.RUNNING and waited_ms >= policy.start_timeout_ms:
            return f"a pilot ran for {format_millis(policy.start_timeout_ms)} without joining"
        return ""

    def _fail(self, reason: str, now: Now) -> str:
        """Start a backoff that is twice as long as the last. Failures during it count as one."""
        self.failure = _shorten(reason)
        self.failures += 1
        if now.boot_ns >= self.retry_ns:
            self._backoff_ms = min(2 * self._backoff_ms or FIRST_BACKOFF_MS, MAX_BACKOFF_MS)
            self.retry_ns = now.boot_ns + self._backoff_ms * NS_PER_MS
        return self.failure


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_TEXT else text[: _MAX_TEXT - 3] + "..."
