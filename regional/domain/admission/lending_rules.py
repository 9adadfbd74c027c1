"""The lending policy as pure rules: is it lent now, to whom, how much, and who must go.

One amount, `lent_quantity`, follows from the policy, the hours and the reclaims that stand. Guests
that hold more than it are asked to leave: first those that may be interrupted, then those whose
going loses the least work.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from intertie.model.inputs import items_of
from intertie.model.lending import MINUTES_PER_DAY, Hours, Lending, Quantity
from intertie.model.pool import ResourceRequest
from intertie.model.spec import TaskSpec
from intertie.model.units import format_millis
from intertie.values import Value

_MINUTE_MS = 60_000
_DAY_MS = MINUTES_PER_DAY * _MINUTE_MS
_EPOCH_WEEKDAY = 3
"""1970-01-01 was a Thursday."""
_WEEK_DAYS = 7


class Guest(Value, frozen=True):
    """A placed run of a guest: what it holds and the work that would be lost with it."""

    key: str
    project: str
    quantity: Quantity
    unsaved_ms: int
    interruptible: bool = False


def total_quantity(shape: ResourceRequest) -> Quantity:
    """What a run of this shape holds."""
    nodes = shape.nodes
    return Quantity(
        cpu=shape.cpu * nodes, memory=shape.memory * nodes, devices=shape.devices * nodes
    )


def is_open(hours: Sequence[Hours], utc_ms: int) -> bool:
    """Whether the region lends at this time."""
    return not hours or any(_covers(span, utc_ms) for span in hours)


def open_ms(hours: Sequence[Hours], utc_ms: int) -> int:
    """For how long it still lends: 0 = closed, -1 = without an end in the next week."""
    if not is_open(hours, utc_ms):
        return 0
    change = next_change_ms(hours, utc_ms)
    return -1 if change is None else change - utc_ms


def next_change_ms(hours: Sequence[Hours], utc_ms: int) -> int | None:
    """When the region next begins or ends to lend; None if never."""
    now = is_open(hours, utc_ms)
    day = utc_ms // _DAY_MS * _DAY_MS
    edges = sorted(
        edge
        for span in hours
        for at in range(-1, _WEEK_DAYS + 1)
        for minute in (span.start_minute, span.end_minute)
        if (edge := day + at * _DAY_MS + minute * _MINUTE_MS) > utc_ms
    )
    return next((edge for edge in edges if is_open(hours, edge) is not now), None)


def lent_quantity(
    policy: Lending, pool: Quantity, taken: Iterable[Quantity], utc_ms: int
) -> Quantity:
    """What guests may hold together now: the share, less the floor, less what was taken back."""
    if not policy.lends or not is_open(policy.hours, utc_ms):
        return Quantity()
    left = pool.minus(policy.floor)
    shared = pool.share(policy.share)
    amount = Quantity(
        cpu=min(left.cpu, shared.cpu),
        memory=min(left.memory, shared.memory),
        devices=min(left.devices, shared.devices),
    )
    for quantity in taken:
        amount = amount.minus(quantity)
    return amount


def rejection_reason(policy: Lending, spec: TaskSpec, project: str) -> str:
    """Why a task is not lent to, whatever is free; empty if it is."""
    if not policy.lends:
        return "the region does not lend now"
    if policy.projects and project not in policy.projects:
        return f"the region does not lend to {project}"
    if policy.kinds and spec.kind not in policy.kinds:
        return f"the region lends to {', '.join(policy.kinds)}, not to {spec.kind}"
    data_classes = (spec.residency.data_class, *(item.data_class for _, item in items_of(spec)))
    refused = [name for name in data_classes if name and name not in policy.data_classes]
    if policy.data_classes and refused:
        return f"the region takes no data of class {refused[0]}"
    if policy.longest_run and not 0 < spec.run.timeout <= policy.longest_run:
        bound = policy.longest_run // 1000
        return f"the region lends for {bound} s at most: set run.timeout to that or less"
    write_ms = spec.checkpoint.write_time if spec.checkpoint is not None else 0
    if policy.revision and write_ms > policy.notice:
        notice, needed = format_millis(policy.notice), format_millis(write_ms)
        return f"the region gives notice of {notice}, and writing a checkpoint takes {needed}"
    return ""


@dataclass(slots=True)
class Quota:
    """What guests may still take in one pass over the queue, together and by project."""

    policy: Lending
    amount: Quantity
    held: Quantity
    by_project: dict[str, Quantity]

    def units(self, project: str, shape: ResourceRequest, max_units: int) -> int:
        """How many runs of a shape a project may take in addition, `max_units` at most."""
        left, needed = self.amount.minus(self.held), total_quantity(shape)
        cap = self.policy.cap(project)
        own = cap.minus(self.by_project.get(project, Quantity())) if cap is not None else left
        bounds = [
            min(left_, own_) // taken
            for left_, own_, taken in (
                (left.cpu, own.cpu, needed.cpu),
                (left.memory, own.memory, needed.memory),
                (left.devices, own.devices, needed.devices),
            )
            if taken
        ]
        return min(max_units, *bounds)

    def take(self, project: str, shape: ResourceRequest) -> None:
        """One run of the project is placed."""
        assert self.units(project, shape, 1) == 1, "guests hold no more than is lent"
        self.held = self.held.plus(total_quantity(shape))
        own = self.by_project.get(project, Quantity())
        self.by_project[project] = own.plus(total_quantity(shape))


def select_victims(guests: Sequence[Guest], amount: Quantity) -> Sequence[str]:
    """Who must go so that the others hold no more than the amount, the cheapest first.

    Those go first that said they may be interrupted. Cost = work since the last checkpoint, for
    what the going gives back of what is over. Guests that hold the same give back the same, so that
    only the cheapest of each size is looked at: thousands leave a large pool in one step.
    """
    held = Quantity()
    by_size: dict[tuple[bool, Quantity], list[Guest]] = {}
    for guest in guests:
        held = held.plus(guest.quantity)
        by_size.setdefault((guest.interruptible, guest.quantity), []).append(guest)
    for group in by_size.values():
        group.sort(key=lambda guest: (guest.unsaved_ms, guest.key), reverse=True)
    evicted: list[str] = []
    while by_size and not amount.covers(held):
        chosen = _pop_cheapest(by_size, held.minus(amount))
        held = held.minus(chosen.quantity)
        evicted.append(chosen.key)
    assert amount.covers(held), "those who stay hold no more than the amount"
    return evicted


def _pop_cheapest(by_size: dict[tuple[bool, Quantity], list[Guest]], excess: Quantity) -> Guest:
    """Take out the guest who goes first; the cheapest of each size stands last."""
    heads = ((size, group[-1], _relief(size[1], excess)) for size, group in by_size.items())
    size, chosen, _ = min(
        (head for head in heads if head[2] > 0),
        key=lambda head: (not head[1].interruptible, head[1].unsaved_ms / head[2], head[1].key),
    )
    by_size[size].pop()
    if not by_size[size]:
        del by_size[size]
    return chosen


def _relief(quantity: Quantity, excess: Quantity) -> float:
    """The part of what is over that would be given back, from 0 to 3."""
    parts = (
        (quantity.cpu, excess.cpu),
        (quantity.memory, excess.memory),
        (quantity.devices, excess.devices),
    )
    return sum(min(amount, need) / need for amount, need in parts if need)


def _covers(span: Hours, utc_ms: int) -> bool:
    day, minute = utc_ms // _DAY_MS, utc_ms % _DAY_MS // _MINUTE_MS
    weekday = (day + _EPOCH_WEEKDAY) % _WEEK_DAYS
    if span.start_minute < span.end_minute:
        return weekday in span.days and span.start_minute <= minute < span.end_minute
    yesterday = (weekday - 1) % _WEEK_DAYS
    return (weekday in span.days and minute >= span.start_minute) or (
        yesterday in span.days and minute < span.end_minute
    )
