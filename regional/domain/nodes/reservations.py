"""Store the operator's reservations, and clear their nodes in time (docs/operate/reservations.md).

The scheduler decides what may start (`regional.domain.jobs.node_reservations`). A run that is
in the way all the same is warned, and then preempted so early that its notice ends before the
period. A holder's run that has only reserved nodes is booked: lending limits do not apply to it.

The end of a period needs no request, and nothing here needs the federation. Periods follow the wall
clock, which can be wrong for a while. So a row is erased only when the boot clock also says that
its period is over, and until then it applies again if the wall clock is set back.
"""

import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.days import format_utc
from intertie.model.reservations import InterruptedRun, NodeReservation
from intertie.model.run_conditions import ConditionKind
from intertie.model.texts import abbreviated
from intertie.model.units import HOUR_MS
from intertie.model.validate.lending import PSEUDONYM
from regional.domain.effects import EffectBuffer
from regional.domain.events import CreateReservation, DeleteReservation
from regional.domain.execution.controller import RunController
from regional.domain.jobs.job import Job, full_notice_ms, job_of
from regional.domain.jobs.node_reservations import (
    booked_nodes,
    described,
    foreign,
    latest_start_ms,
    notice_due_ms,
)
from regional.domain.jobs.running import RunningJobs
from regional.domain.lending.controller import Lender
from regional.domain.nodes.drains import NodeDrains
from regional.domain.pool.nodes import NodePool, node_not_found_error
from regional.domain.pool.run_store import RunStore
from regional.domain.reservation_texts import format_reservation
from regional.domain.rows import RESERVATION, SHARD
from regional.domain.runs.commands import stop_command
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank, key_of
from serverlib.runtime.effects import Erase, Write
from serverlib.runtime.timers import earliest

MAX_RESERVATIONS = 100
_REVIEW_MS = 1_000
"""Changes of runs within this time share one review."""
_MAX_PAUSE_MS = 60_000
"""Periods follow the wall clock, which can be set while a timer waits."""
_CLOCK_CORRECTION_MS = HOUR_MS
"""How long a row is kept that seems to have ended when it is loaded."""


@dataclass(frozen=True, slots=True)
class _Conflict:
    """The next reservation that a run is in the way of, and when the run must get its notice."""

    reservation: NodeReservation
    nodes: list[str]
    due_ms: int
    is_certain: bool = True
    """False if its timeout still ends it in time, provided that it starts before `due_ms`."""


@dataclass(eq=False)
class NodeReservations:
    """Owns `NodePool.reservations`. `notice_ms` is the region's default grace period."""

    notice_ms: int
    effects: EffectBuffer
    pool: NodePool
    runs: RunStore
    running: RunningJobs
    restore: RestoreStatus
    controller: RunController
    drains: NodeDrains
    lender: Lender

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the next review is due (boot_ns)."""
        self.digest = 0
        """A checksum of the reservations and of which have begun, or 0 if there are none."""
        self._keep_until_ns: dict[str, int] = {}
        self._nodes: set[str] = set()
        self._marked: set[str] = set()
        """The keys of the ranks that are warned, are booked or need a booking."""

    def load(self, row: NodeReservation) -> None:
        """Load a stored row."""
        self._add(row)
        self._review_within(0)

    def on_run_change(self, run: RegionRank) -> None:
        """Notice a rank that was loaded or changed."""
        is_warned = any(each.kind is ConditionKind.NODE_RESERVED for each in run.conditions)
        if run.is_live and (is_warned or run.placement.is_booked or run.request.needs_booking):
            self._marked.add(run.key)
        else:
            self._marked.discard(run.key)
        if run.key in self._marked or run.node in self._nodes:
            self._review_within(_REVIEW_MS)

    def tick(self) -> None:
        """Review the reservations and the runs, if that is due."""
        if self.deadline is not None and self.deadline <= self.effects.now.boot_ns:
            self._review()

    # --- operator requests -----------------------------------------------------------------------

    def described(self) -> list[NodeReservation]:
        """Return the reservations by start, each with its unavailable nodes."""
        now_ms = self.effects.now.utc_ms
        reservations = self._not_ended()
        up = set(self.pool.capacity().nodes)
        serviced = (each for each in reservations if each.is_maintenance and each.is_active(now_ms))
        usable = up.difference(*(each.nodes for each in serviced))

        def unavailable(reservation: NodeReservation) -> tuple[str, ...]:
            available = up if reservation.is_maintenance else usable
            return tuple(node for node in reservation.nodes if node not in available)

        return [changed(each, unavailable_nodes=unavailable(each)) for each in reservations]

    def plan(self, new: NodeReservation) -> list[InterruptedRun]:
        """Return the runs that a new reservation would stop. Raises if it cannot be created."""
        new = self._checked(new)
        interrupted = []
        for run in self._runs_on(new.nodes):
            job = job_of(self.runs.ranks(run), self.notice_ms)
            conflict = self._conflict(run, job, [new])
            if conflict is not None and conflict.is_certain and run.stop is None:
                interrupted.append(
                    InterruptedRun(
                        task=run.task,
                        user=run.request.user or run.request.principal,
                        node=conflict.nodes[0],
                        can_save=bool(job.checkpoint_ms) or job.info.interactive,
                        at_ms=max(conflict.due_ms, self.effects.now.utc_ms),
                    )
                )
        return interrupted

    def create(self, request: CreateReservation) -> None:
        """Add a reservation, unless it would interrupt runs without the operator's consent."""
        try:
            new = self._checked(request.reservation)
        except IntertieError as exc:
            self.effects.fail(request, exc)
            return
        if not request.may_interrupt and (interrupted := self.plan(new)):
            message = f"It would interrupt {abbreviated([run.task for run in interrupted], 3)}."
            remedy = "Choose a later start or other nodes, or confirm it (--yes, `may_interrupt`)."
            self.effects.fail(request, error(Reason.WRONG_STATE, message, remedy=remedy))
            return
        self._add(new)
        self.effects.emit(Write(SHARD, RESERVATION, new.name, new))
        self.effects.reply(request, new.name, result=new.name)
        self._review()

    def delete(self, request: DeleteReservation) -> None:
        """End a reservation now, or withdraw one that has not begun."""
        if request.name not in self._keep_until_ns:
            self.effects.fail(request, reservation_not_found_error(request.name))
            return
        self._erase(request.name)
        self.effects.reply(request, request.name, result=request.name)
        self._review()

    def _checked(self, new: NodeReservation) -> NodeReservation:
        """Fill in the start and the users of a reservation, or raise why it is invalid."""
        now_ms = self.effects.now.utc_ms
        new = changed(new, since_ms=new.since_ms or now_ms, users=self._qualified(new.users))
        if new.since_ms < now_ms - _MAX_PAUSE_MS:
            problem = f"{format_utc(new.since_ms)} is in the past; it is {format_utc(now_ms)}"
            raise invalid("since_time", problem, remedy="To begin now, leave the start out.")
        if new.has_ended(max(now_ms, new.since_ms)):
            problem = f"{format_utc(new.until_ms)} is not after the start"
            raise invalid("until_time", problem, remedy="Give a later end.")
        for node_id in new.nodes:
            allocation = self.pool.allocations.get(node_id)
            if node_id not in self.pool.nodes and not (allocation and allocation.is_known):
                raise node_not_found_error(node_id)
        for other in self._not_ended():
            remedy = f"or first run: intertie pool reservation delete {other.id}"
            if other.name == new.name:
                message = f"The reservation {new.id} exists already."
                raise error(Reason.ALREADY_EXISTS, message, remedy=f"Use another name, {remedy}")
            # Maintenance may overlap a reservation. Nobody holds it, so it closes the nodes to all.
            if (shared := other.overlap(new)) and other.is_maintenance == new.is_maintenance:
                message = f"It overlaps {other.id}: {format_reservation(other, shared, now_ms)}."
                remedy = f"Choose other nodes or another period, {remedy}"
                raise error(Reason.WRONG_STATE, message, remedy=remedy)
        if len(self._not_ended()) >= MAX_RESERVATIONS:
            message = f"A region has at most {MAX_RESERVATIONS} reservations."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy="Delete one first.")
        return new

    def _qualified(self, users: Iterable[str]) -> tuple[str, ...]:
        """Give each plain name a project. Any project can have a member of that name."""
        homes = self.lender.policy.home_projects
        qualified = []
        for user in users:
            if "/" in user or PSEUDONYM.fullmatch(user):
                qualified.append(user)
            elif homes:
                qualified += (f"{project}/{user}" for project in homes)
            else:
                problem = f"{user!r} names no project, and the region is the home of none"
                raise invalid("users", problem, remedy=f"Write PROJECT/{user}.")
        return tuple(dict.fromkeys(qualified))

    def _not_ended(self) -> list[NodeReservation]:
        now_ms = self.effects.now.utc_ms
        return [each for each in self.pool.reservations if not each.has_ended(now_ms)]

    def _add(self, row: NodeReservation) -> None:
        """Add a row. It replaces one of the same name that has ended."""
        now = self.effects.now
        left_ms = _CLOCK_CORRECTION_MS if row.has_ended(now.utc_ms) else row.until_ms - now.utc_ms
        self._keep_until_ns[row.name] = now.boot_ns + left_ms * NS_PER_MS
        self._set((*self._others(row.name), row))

    def _erase(self, name: str) -> None:
        del self._keep_until_ns[name]
        self._set(self._others(name))
        self.effects.emit(Erase(SHARD, RESERVATION, name))

    def _others(self, name: str) -> list[NodeReservation]:
        return [each for each in self.pool.reservations if each.name != name]

    def _set(self, reservations: Iterable[NodeReservation]) -> None:
        self.pool.reservations = tuple(sorted(reservations, key=lambda r: (r.since_ms, r.name)))
        self._nodes = {node for each in self.pool.reservations for node in each.nodes}

    # --- enforcement -----------------------------------------------------------------------------

    def _review_within(self, delay_ms: int) -> None:
        self.deadline = earliest(self.deadline, self.effects.now.boot_ns + delay_ms * NS_PER_MS)

    def _review(self) -> None:
        now_ms = self.effects.now.utc_ms
        self.deadline = None
        for each in self.pool.reservations:
            if (
                each.has_ended(now_ms)
                and self._keep_until_ns[each.name] <= self.effects.now.boot_ns
            ):
                self._erase(each.name)
        reservations = self.pool.reservations
        times_ms = [at_ms for each in reservations for at_ms in (each.since_ms, each.until_ms)]
        for run in self._runs_on(self._nodes, self._marked):
            if self.restore.is_unconfirmed(run):  # It may have ended since the backup.
                self._review_within(_REVIEW_MS)
                continue
            job = job_of(self.runs.ranks(run), self.notice_ms)
            self._update_booking(run, job)
            if (conflict := self._conflict(run, job, reservations)) is not None:
                times_ms.append(conflict.due_ms)
            self._warn_or_stop(run, job, conflict)
        if reservations:
            delays_ms = (at_ms - now_ms for at_ms in times_ms if at_ms > now_ms)
            self._review_within(min((*delays_ms, _MAX_PAUSE_MS)))
        states = [(each, each.is_active(now_ms)) for each in self._not_ended()]
        digest = zlib.crc32(repr(states).encode()) if states else 0
        if digest != self.digest:
            self.digest = digest
            self.pool.on_capacity_change()

    def _runs_on(self, nodes: Iterable[str], also: Iterable[str] = ()) -> Iterator[RegionRank]:
        """Yield one live rank of each run that is on these nodes, or has a rank in `also`."""
        ranks = [rank for node_id in sorted(nodes) for rank in self.pool.runs_on(node_id)]
        ranks += filter(None, map(self.runs.get, sorted(also)))
        for rank in {key_of(each.task, each.token.epoch): each for each in ranks}.values():
            if (current := self.runs.get(rank.key)) is not None and current.is_live:
                yield current

    def _placed_ranks(self, run: RegionRank) -> list[RegionRank]:
        """While a gang returns to the queue, some of its ranks have already left their nodes."""
        return [rank for rank in self.runs.ranks(run) if rank.is_live and rank.node]

    def _update_booking(self, run: RegionRank, job: Job) -> None:
        """Apply the start or the end of a holder's period."""
        booked = booked_nodes(self.pool.reservations, job, self.effects.now.utc_ms)
        ranks = self._placed_ranks(run)
        head = ranks[0] if ranks else run
        is_booked = bool(booked) and all(rank.node in booked for rank in ranks)
        must_leave = job.needs_booking and not is_booked
        if job.is_booked and not is_booked and head.is_guest:
            must_leave |= not self.lender.could_lend(head)
        for rank in ranks:
            if rank.placement.is_booked != is_booked:
                self.runs.save(rank, rank.with_placement(is_booked=is_booked).revised())
                self.pool.on_capacity_change()
        if must_leave and not _is_leaving(head):
            why = "its reservation has ended, and the region does not lend to it otherwise"
            notice_ms = full_notice_ms(head, self.notice_ms)
            self.drains.preempt(self.runs.by_key[head.key], why, notice_ms)

    def _conflict(
        self, run: RegionRank, job: Job, reservations: Iterable[NodeReservation]
    ) -> _Conflict | None:
        """Return the first of some reservations, sorted by start, that a run may outlast."""
        running = self.running.by_key.get(job.key)
        if running is None:
            return None
        used = [rank.node for rank in self._placed_ranks(run) if not rank.holds_only_disk]
        for each in foreign(reservations, job, self.effects.now.utc_ms):
            if not (nodes := [node for node in used if node in each.nodes]):
                continue
            due_ms = notice_due_ms(job, each)
            latest_ms = latest_start_ms(job, each)
            if latest_ms is not None and running.is_staging:
                is_certain = self.effects.now.utc_ms >= latest_ms
                return _Conflict(each, nodes, max(due_ms, latest_ms), is_certain)
            if latest_ms is None or running.started_ms > latest_ms:
                return _Conflict(each, nodes, due_ms)
        return None

    def _warn_or_stop(self, run: RegionRank, job: Job, conflict: _Conflict | None) -> None:
        now_ms = self.effects.now.utc_ms
        text = ""
        if conflict is not None and conflict.is_certain:
            text = described(job, conflict.reservation, conflict.nodes, now_ms)
        for position, rank in enumerate(self._placed_ranks(run)):
            is_warned = bool(text) and position == 0
            after = rank.with_condition(ConditionKind.NODE_RESERVED, is_warned, now_ms, text)
            self.controller.update_conditions(rank, after)
        if conflict is None or now_ms < conflict.due_ms:
            return
        notice_ms = full_notice_ms(run, self.notice_ms)
        for key in [rank.key for rank in self._placed_ranks(run)]:
            rank = self.runs.by_key[key]
            # An earlier stop, such as a reclaim, can have a notice that ends too late.
            if rank.stop is None or stop_command(rank, self.notice_ms).notice_ms > notice_ms:
                self.drains.preempt(rank, text, notice_ms)


def _is_leaving(run: RegionRank) -> bool:
    delayed = run.placement.delayed_stop
    return run.stop is not None or (delayed is not None and delayed.is_final)


def reservation_not_found_error(name: str) -> IntertieError:
    """Return the error for a request that names an unknown reservation."""
    message = f"There is no reservation {name.removeprefix('reservations/')[:80]}."
    return error(Reason.NOT_FOUND, message, remedy="List them: intertie pool reservation list.")
