"""The lending policy as pure rules: is it lent now, to whom, how much, and who must go.

One amount, `lent`, follows from the policy, the hours and the reclaims that stand. Guests that hold
more than it are asked to leave: first those that may be interrupted, then those whose going loses
the least work.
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
_FIRST_DAY = 3
"""1970-01-01 was a Thursday."""
_WEEK_DAYS = 7


class Guest(Value, frozen=True):
    """A placed run of a guest: what it holds and the work that would be lost with it."""

    key: str
    project: str
    holds: Quantity
    unsaved_ms: int
    interruptible: bool = False


def holds(shape: ResourceRequest) -> Quantity:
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


def lent(policy: Lending, pool: Quantity, taken: Iterable[Quantity], utc_ms: int) -> Quantity:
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


def refusal(policy: Lending, spec: TaskSpec, project: str) -> str:
    """Why a task is not lent to, whatever is free; empty if it is."""
    if not policy.lends:
        return "the region does not lend now"
    if policy.projects and project not in policy.projects:
        return f"the region does not lend to {project}"
    if policy.kinds and spec.kind not in policy.kinds:
        return f"the region lends to {', '.join(policy.kinds)}, not to {spec.kind}"
    named = (spec.residency.data_class, *(item.data_class for _, item in items_of(spec)))
    refused = [name for name in named if name and name not in policy.data_classes]
    if policy.data_classes and refused:
        return f"the region takes no data of class {refused[0]}"
    if policy.longest_run and not 0 < spec.run.timeout <= policy.longest_run:
        bound = policy.longest_run // 1000
        return f"the region lends for {bound} s at most: set run.timeout to that or less"
    write_ms = spec.checkpoint.write_time if spec.checkpoint is not None else 0
    if policy.revision and write_ms > policy.notice:
        notice, takes = format_millis(policy.notice), format_millis(write_ms)
        return f"the region gives notice of {notice}, and writing a checkpoint takes {takes}"
    return ""


@dataclass(slots=True)
class Quota:
    """What guests may still take in one pass over the queue, together and by project."""

    policy: Lending
    amount: Quantity
    held: Quantity
    by_project: dict[str, Quantity]

    def units(self, project: str, shape: ResourceRequest, most: int) -> int:
        """How many runs of a shape a project may take in addition, `most` at most."""
        left, takes = self.amount.minus(self.held), holds(shape)
        cap = self.policy.cap(project)
        own = cap.minus(self.by_project.get(project, Quantity())) if cap is not None else left
        bounds = [
            min(left_, own_) // taken
            for left_, own_, taken in (
                (left.cpu, own.cpu, takes.cpu),
                (left.memory, own.memory, takes.memory),
                (left.devices, own.devices, takes.devices),
            )
            if taken
        ]
        return min(most, *bounds)

    def take(self, project: str, shape: ResourceRequest) -> None:
        """One run of the project is placed."""
        assert self.units(project, shape, 1) == 1, "guests hold no more than is lent"
        self.held = self.held.plus(holds(shape))
        own = self.by_project.get(project, Quantity())
        self.by_project[project] = own.plus(holds(shape))


def victims(guests: Sequence[Guest], amount: Quantity) -> Sequence[str]:
    """Who must go so that the others hold no more than the amount, the cheapest first.

    Those go first that said they may be interrupted. Cost = work since the last checkpoint, for
    what the going gives back of what is over. Guests that hold the same give back the same, so that
    only the cheapest of each size is looked at: thousands leave a large pool in one step.
    """
    held = Quantity()
    alike: dict[tuple[bool, Quantity], list[Guest]] = {}
    for guest in guests:
        held = held.plus(guest.holds)
        alike.setdefault((guest.interruptible, guest.holds), []).append(guest)
    for same in alike.values():
        same.sort(key=lambda guest: (guest.unsaved_ms, guest.key), reverse=True)
    gone: list[str] = []
    while alike and not amount.covers(held):
        chosen = _cheapest(alike, held.minus(amount))
        held = held.minus(chosen.holds)
        gone.append(chosen.key)
    assert amount.covers(held), "those who stay hold no more than the amount"
    return gone


def _cheapest(alike: dict[tuple[bool, Quantity], list[Guest]], over: Quantity) -> Guest:
    """Take out the guest who goes first; the cheapest of each size stands last."""
    heads = ((size, same[-1], _relief(size[1], over)) for size, same in alike.items())
    size, chosen, _ = min(
        (head for head in heads if head[2] > 0),
        key=lambda head: (not head[1].interruptible, head[1].unsaved_ms / head[2], head[1].key),
    )
    alike[size].pop()
    if not alike[size]:
        del alike[size]
    return chosen


def _relief(holds_: Quantity, over: Quantity) -> float:
    """The part of what is over that would be given back, from 0 to 3."""
    parts = (
        (holds_.cpu, over.cpu),
        (holds_.memory, over.memory),
        (holds_.devices, over.devices),
    )
    return sum(min(has, need) / need for has, need in parts if need)


def _covers(span: Hours, utc_ms: int) -> bool:
    day, minute = utc_ms // _DAY_MS, utc_ms % _DAY_MS // _MINUTE_MS
    weekday = (day + _FIRST_DAY) % _WEEK_DAYS
    if span.start_minute < span.end_minute:
        return weekday in span.days and span.start_minute <= minute < span.end_minute
    yesterday = (weekday - 1) % _WEEK_DAYS
    return (weekday in span.days and minute >= span.start_minute) or (
        yesterday in span.days and minute < span.end_minute
    )
