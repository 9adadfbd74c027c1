"""Free resources for the first replica of an update, if no region has any to spare.

The update first tries its regions in turn. Then it queues in a region with old replicas, says what
will stop, and stops it after `NOTICE_MS`. If the revision fails, the old replicas start again.
The region reserves their resources for the new replica, but not for their own return. The last
ready replica therefore stays while other tasks wait for them.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import ceil

from federation.domain.services.rollout import STALLED_MS, is_active, stop_order
from intertie.model.services import Replica, ReplicaState
from intertie.model.spec import Resources
from intertie.model.states import WaitReason
from intertie.model.task import Wait

NOTICE_MS = 10_000
TIMEOUT_MS = 120_000
"""How long the new replica may wait in the chosen region, before and after the old ones stop."""
_SEARCH_MS = STALLED_MS + 2_000
"""The time in which an update finds one region full, and moves to the next."""
_FULL = (WaitReason.NO_CAPACITY, WaitReason.QUEUED_IN_REGION, WaitReason.QUOTA, WaitReason.STORAGE)
_STAYS = (
    "the old replicas stay, because queued tasks could take their resources; "
    "to stop them anyway, scale the service to 0 until the update ends"
)


def replicas_to_stop(old: Resources, new: Resources) -> int:
    """Return how many old replicas have the resources of a new one, or 0 if no number has."""
    held, wanted = old.accelerators, new.accelerators
    if not (wanted.count or wanted.is_share):
        old, new = old.filled(), new.filled()
        return ceil(max(new.cpu / old.cpu, new.memory / old.memory))
    choices = ((held.model, wanted.model), (held.vendor, wanted.vendor))
    is_other_kind = any(a and b and set(a).isdisjoint(b) for a, b in choices)
    if is_other_kind or not (held.count or held.is_share):
        return 0
    held_milli, wanted_milli = (a.fraction or 1000 * max(a.count, 1) for a in (held, wanted))
    return ceil(wanted_milli / held_milli)


def competes(held: Resources, wanted: Resources) -> bool:
    """Return whether a task could use a replica's accelerators, or its CPUs if it has none."""
    holds, wants = (r.accelerators.count or r.accelerators.is_share for r in (held, wanted))
    return not holds or bool(wants and replicas_to_stop(held, wanted))


@dataclass(slots=True)
class InPlaceUpdate:
    """The search of one revision for capacity. Times are boot time in ms.

    Attributes:
        count: The result of `replicas_to_stop`.
        since_ms: When the current step began.
        region: The only region that the new replica may use, once it is chosen.
        has_stopped: Whether the old replicas have been cancelled.
        notice: What this means for the user.
        notice_ms: When the notice last changed.
    """

    revision: int
    count: int
    since_ms: int
    region: str = ""
    has_stopped: bool = False
    is_pending: bool = True
    notice: str = ""
    notice_ms: int = 0

    def advance(
        self,
        replicas: Sequence[Replica],
        regions: Collection[str],
        wait: Wait | None,
        now_ms: int,
        *,
        is_contended: bool,
    ) -> list[Replica]:
        """Return the old replicas to stop now.

        `regions` can run the new revision, and `wait` says why its replica has no node.
        `is_contended` says whether other tasks wait for such resources in the chosen region.
        """
        active = sorted(filter(is_active, replicas), key=stop_order)
        new = [r for r in active if r.revision == self.revision]
        old = [r for r in active if r not in new and r.state is not ReplicaState.PENDING]
        queued = [r for r in active if r not in new and r.state is ReplicaState.PENDING]
        self.is_pending = all(r.state is ReplicaState.PENDING for r in new)
        is_freeing = any(
            r.state is ReplicaState.STOPPING and r.revision != self.revision for r in replicas
        )
        if is_freeing or not self.is_pending:
            self.since_ms = now_ms
        if self.has_stopped:
            return []

        waited_ms = now_ms - self.since_ms
        sizes = Counter(r.region for r in old if r.region in regions)
        previous_notice = self.notice
        self.notice = ""
        if self.region and (self.region not in sizes or waited_ms >= TIMEOUT_MS):
            self.region = ""
            self.since_ms = now_ms
        elif self.count and sizes and not self.region and waited_ms >= _SEARCH_MS * len(regions):
            [(self.region, _)] = sizes.most_common(1)
            self.since_ms = now_ms
        if [r.region for r in new] != [self.region] or wait is None or wait.reason not in _FULL:
            return []
        if wait.position > 1 + sum(r.region == self.region for r in queued):
            self.notice = _STAYS
            return []

        stops = [r for r in old if r.region == self.region][: self.count]
        means_downtime = not any(r.state is ReplicaState.READY for r in old if r not in stops)
        if means_downtime and is_contended and any(r.state is ReplicaState.READY for r in stops):
            self.notice = _STAYS
            return []
        self.notice = f"no spare capacity, so {len(stops)} of {len(old)} old replicas must stop"
        if means_downtime:
            self.notice += ", which means downtime until this replica is ready"
        if self.notice != previous_notice:
            self.notice_ms = now_ms
        if now_ms - self.notice_ms < NOTICE_MS:
            return []
        self.has_stopped = True
        self.since_ms = now_ms
        return queued + stops

    def blocks(self, region: str) -> bool:
        """Return whether an old replica in this region could take what was freed, such as quota."""
        return self.has_stopped and (self.is_pending or region == self.region)

    def has_failed(self, now_ms: int) -> bool:
        """Return whether stopping the old replicas has not helped."""
        return self.has_stopped and now_ms - self.since_ms >= TIMEOUT_MS
