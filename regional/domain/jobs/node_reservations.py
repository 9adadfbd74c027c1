"""Which nodes the operator's reservations leave to a job, and when.

A job that does not hold a reservation starts on its nodes only if it ends or can save before the
period. If nothing says when it ends, it may start until a day before, but only as a last resort.
`regional.domain.nodes.reservations` stops whatever is still there.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from intertie.base.values import changed
from intertie.model.partners import federation_of
from intertie.model.pool import ResourceRequest
from intertie.model.reservations import NodeReservation, is_holder
from intertie.model.texts import abbreviated
from intertie.model.units import DAY_MS
from regional.domain.jobs.job import Job
from regional.domain.jobs.pilots import pilot_time_ms
from regional.domain.placement.placer import Placer
from regional.domain.reservation_texts import format_reservation

MARGIN_MS = 5_000
"""The time for a stop command to reach a node, and for the node to report the end."""
_MAX_DESCRIBED = 3
NO_BOOKED_NODE = "it may use only the nodes that are reserved for it, which are down or do not fit"


def holds(job: Job, reservation: NodeReservation) -> bool:
    """Return whether a job may use the nodes of a reservation during its period."""
    return is_holder(
        reservation.projects,
        reservation.users,
        project=job.project,
        user=job.user,
        principal=job.info.principal,
    )


def described(job: Job, reservation: NodeReservation, nodes: Sequence[str], now_ms: int) -> str:
    """Return what the user of a job may know about a reservation."""
    is_partner = bool(federation_of(job.project))
    return format_reservation(reservation, nodes, now_ms, for_partner=is_partner)


def notice_due_ms(job: Job, reservation: NodeReservation) -> int:
    """Return when a job must get its notice, so that it has left when a period begins."""
    return reservation.since_ms - job.leave_ms - MARGIN_MS


def latest_start_ms(job: Job, reservation: NodeReservation) -> int | None:
    """Return the last start from which a job's timeout ends it before a period, if it has one."""
    if not job.timeout_ms:
        return None
    return reservation.since_ms - job.timeout_ms - job.grace_ms - MARGIN_MS


def _times_out_before(job: Job, reservation: NodeReservation, at_ms: int) -> bool:
    latest_ms = latest_start_ms(job, reservation)
    return latest_ms is not None and at_ms < latest_ms


def _may_start_before(job: Job, reservation: NodeReservation, at_ms: int) -> bool:
    if _times_out_before(job, reservation, at_ms):
        return True
    left_ms = notice_due_ms(job, reservation) - at_ms
    if job.info.interactive:  # A replica has no work to lose, and a workspace saves when it stops.
        return left_ms > 0
    if needed_ms := pilot_time_ms(job):
        return left_ms > needed_ms
    return left_ms > 0 and reservation.since_ms - at_ms >= DAY_MS


def booked_nodes(reservations: Iterable[NodeReservation], job: Job, at_ms: int) -> set[str]:
    """Return the nodes of the active reservations that a job holds."""
    held = (each for each in reservations if each.is_active(at_ms) and holds(job, each))
    return _nodes_of(held)


def foreign(reservations: Iterable[NodeReservation], job: Job, at_ms: int) -> list[NodeReservation]:
    """Return the current and future reservations that a job does not hold."""
    return [each for each in reservations if not each.has_ended(at_ms) and not holds(job, each)]


def closing(reservations: Iterable[NodeReservation], job: Job, at_ms: int) -> list[NodeReservation]:
    """Return the reservations on whose nodes a job may not start at a time."""
    others = foreign(reservations, job, at_ms)
    return [each for each in others if not _may_start_before(job, each, at_ms)]


def closed_nodes(
    reservations: Sequence[NodeReservation], job: Job, at_ms: int, nodes: Iterable[str]
) -> set[str]:
    """Return those of the pool's `nodes` on which reservations forbid a job to start at `at_ms`."""
    closed = _nodes_of(closing(reservations, job, at_ms))
    if job.is_booked or job.needs_booking:
        closed |= set(nodes) - booked_nodes(reservations, job, at_ms)
    return closed


def last_resort_nodes(reservations: Iterable[NodeReservation], job: Job, at_ms: int) -> set[str]:
    """Return the nodes that a job should avoid, because it has no known end and saves no work."""
    if pilot_time_ms(job) and not job.info.interactive:
        return set()
    others = foreign(reservations, job, at_ms)
    return _nodes_of(each for each in others if not _times_out_before(job, each, at_ms))


def _nodes_of(reservations: Iterable[NodeReservation]) -> set[str]:
    return {node for each in reservations for node in each.nodes}


@dataclass(eq=False)
class Openings:
    """Predicts when reservations let jobs start on some nodes, which must not change meanwhile."""

    reservations: Sequence[NodeReservation]
    nodes: Placer
    _fits: dict[tuple[object, ...], bool] = field(default_factory=dict)
    _suitable: dict[tuple[ResourceRequest, str], list[str]] = field(default_factory=dict)

    def first_ms(self, job: Job, since_ms: int) -> int | None:
        """Return when a job first fits, from `since_ms` on, or None if that is unknown."""
        ends = sorted(each.until_ms for each in self.reservations if each.until_ms > since_ms)
        return next((at_ms for at_ms in (since_ms, *ends) if self.fits_at(job, at_ms)), None)

    def fits_at(self, job: Job, at_ms: int) -> bool:
        """Return whether a job fits on the nodes that are open to it at a time."""
        names = tuple(each.name for each in closing(self.reservations, job, at_ms))
        key: tuple[object, ...] = (job.resources, job.excluded, names)
        if job.is_booked or job.needs_booking:
            key += (frozenset(booked_nodes(self.reservations, job, at_ms)),)
        if key not in self._fits:
            closed = closed_nodes(self.reservations, job, at_ms, self.nodes.nodes)
            self._fits[key] = self.nodes.fits(job.resources, excluded=closed.union(job.excluded))
        return self._fits[key]

    def obstacles(self, job: Job, now_ms: int) -> str:
        """Describe the reservations that close suitable nodes to a job now, or return ""."""
        texts = []
        for each in closing(self.reservations, job, now_ms):
            nodes = [n for n in self._suitable_nodes(job, each) if n not in job.excluded]
            if nodes:
                texts.append(described(job, each, nodes, now_ms) + _advice(job, each, now_ms))
        if not texts and job.needs_booking and not self.fits_at(job, now_ms):
            return NO_BOOKED_NODE
        return abbreviated(texts, _MAX_DESCRIBED)

    def _suitable_nodes(self, job: Job, reservation: NodeReservation) -> list[str]:
        key = (changed(job.resources, nodes=1), reservation.name)
        if key not in self._suitable:
            fitting = {node.id for node in self.nodes.fitting_nodes(key[0])}
            self._suitable[key] = [node for node in reservation.nodes if node in fitting]
        return self._suitable[key]


def _advice(job: Job, reservation: NodeReservation, now_ms: int) -> str:
    if not job.user and any(user.startswith(f"{job.project}/") for user in reservation.users):
        return (
            ", and this region is not told the names of the project's users: if the reservation "
            f"is for you, ask the operator to name {job.info.principal}"
        )
    if now_ms < notice_due_ms(job, reservation):
        return (
            ", and only a task whose run.timeout or checkpoint.interval ends earlier starts there"
        )
    return ""


def risks(reservations: Sequence[NodeReservation], job: Job, now_ms: int, free: Placer) -> str:
    """Describe the reservations that would stop a job which can start now only as a last resort."""
    closed = closed_nodes(reservations, job, now_ms, free.nodes)
    avoided = last_resort_nodes(reservations, job, now_ms)
    if avoided <= closed or free.fits(job.resources, job.project, excluded=closed | avoided):
        return ""
    used = {rank.node for rank in free.find(job.resources, job.project, excluded=closed)}
    texts = [
        described(job, each, sorted(used.intersection(each.nodes)), now_ms)
        for each in foreign(reservations, job, now_ms)
        if not used.isdisjoint(each.nodes)
    ]
    return abbreviated(texts, _MAX_DESCRIBED)
