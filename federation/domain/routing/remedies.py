"""The change that would make a waiting task run: of the region that is nearest to taking it.

Each filter has a sentence that says what to change in the task file, or whom to ask. A region that
may not take the task is never proposed by leaving the law out: residency is named, not advised
away.
"""

from collections.abc import Collection, Mapping, Sequence

from federation.domain.fleet import Member
from federation.domain.routing import fitting
from federation.domain.routing.demand import Demand
from federation.domain.routing.filters import NOT_ADMITTED, SUPPOSED_DOWN, UNMEASURED
from federation.domain.routing.known.lent import left_units
from intertie.model.pool import NodeClass, Shape
from intertie.model.position import position
from intertie.model.task import Check, Verdict
from intertie.model.units import format_bytes

_ORDER = (
    "placement",
    "lending",
    "data",
    "latency",
    "budget",
    "deadline",
    "capability",
    "reachable",
    "state",
    "offer",
)
"""The hardest to change first: a remedy names the first that fails."""


def remedy_for(
    demand: Demand,
    verdicts: Sequence[Verdict],
    members: Mapping[str, Member],
    guests: Mapping[str, Collection[str]],
) -> str:
    """The smallest change, for people. `guests` are the tasks at each region."""
    if not verdicts:
        return "No region has joined the federation."
    best = min(verdicts, key=lambda v: (_hardness(v), v.region))
    classes = _classes(members.get(best.region))
    if best.feasible:
        if _lends_no_more(demand, best, members.get(best.region)):
            owner = f"The owner of {best.region} lends no more now: it starts when"
            if guests.get(best.region):
                return f"{owner} a guest there ends, or more is lent."
            return f"{owner} the owner gives back what was reclaimed, or lends more."
        return _when_full(demand, best, classes)
    failed = {check.name: check for check in best.checks if not check.holds}
    if "residency" in failed:  # of the nearest, so of all
        need = failed["residency"].need
        return f"No region is where the task may be ({need}): it waits until one joins."
    told = [_sentence(failed[name], best.region, demand) for name in _ORDER if name in failed]
    if set(failed) == {"capability"}:
        told = [_smaller(demand, classes) or _sentence(failed["capability"], best.region, demand)]
    return f"{best.region} is nearest. {' '.join(told)}"


def _hardness(v: Verdict) -> tuple[int, int]:
    failed = [check.name for check in v.checks if not check.holds]
    forbidden = sum(name in ("residency", "placement") for name in failed)
    return forbidden, len(failed)


def _classes(member: Member | None) -> tuple[NodeClass, ...]:
    return member.summary.classes if member is not None and member.summary is not None else ()


def _lends_no_more(demand: Demand, v: Verdict, member: Member | None) -> bool:
    terms = member.summary.lending if member is not None and member.summary is not None else None
    return terms is not None and left_units(demand.shapes[max(v.variant, 0)], terms) < 1


def _when_full(demand: Demand, v: Verdict, classes: Sequence[NodeClass]) -> str:
    shape = demand.shapes[max(v.variant, 0)]
    if not shape.devices or v.units_now:
        return f"{v.region} may and can run it and is full: it starts when something ends there."
    free = _largest_block(shape, classes)
    need = f"It needs {shape.devices} free {_device(shape)} on one node"
    if not free:
        return f"{need}; {v.region} has none free: it starts when something ends there."
    return f"{need}; {v.region} has {free}: ask for `count: {free}`, or wait."


def _largest_block(shape: Shape, classes: Sequence[NodeClass]) -> int:
    blocks = [
        block
        for c in classes
        if fitting.fits(shape, c)
        for block, nodes in c.free_blocks.items()
        if nodes > 0
    ]
    return max(blocks, default=0)


def _device(shape: Shape) -> str:
    model = "/".join(shape.device_models) or "/".join(shape.device_vendors) or "device(s)"
    return f"{model} of {format_bytes(shape.device_memory)}" if shape.device_memory else model


def _smaller(demand: Demand, classes: Sequence[NodeClass]) -> str:
    """What the nearest class of nodes would take instead."""
    shape = demand.shapes[0]
    kind = [c for c in classes if fitting.suits(shape, c)]
    if not kind:
        return ""
    c = max(kind, key=lambda c: (c.max_devices, c.device_memory, c.max_memory, c.max_cpu))
    asks = [
        (shape.cpu, c.max_cpu, f"`cpu: {c.max_cpu / 1000:g}`"),
        (shape.memory, c.max_memory, f"`memory: {format_bytes(c.max_memory)}`"),
        (shape.disk, c.max_disk, f"`disk: {format_bytes(c.max_disk)}`"),
        (shape.devices, c.max_devices, f"`count: {c.max_devices}`"),
        (
            shape.device_memory if shape.devices else 0,
            c.device_memory,
            f"devices of `memory: {format_bytes(c.device_memory)}`",
        ),
    ]
    if shape.devices and not c.max_devices:
        return "No node there has accelerators: the task waits for one that has, or does without."
    over = [text for need, most, text in asks if need > most]
    return f"Ask for {', '.join(over)}, which the largest node there has."


def _nearer(have: str, region: str, origin: str) -> str:
    if have == UNMEASURED and position(origin) is not None:
        return f"{region} does not say where it is: name a region that is near as `latency.origin`."
    if have == UNMEASURED:
        return f"Nobody has measured {region} from there: let its beacon be probed."
    if have.endswith(NOT_ADMITTED):
        return "Set `latency.allow_estimated`, or let the pair be measured."
    return f"Set `latency.max_rtt` to at least {have}."


def _dearer(check: Check, region: str, demand: Demand) -> str:
    bounds = [money.currency for money in (demand.total, demand.per_hour) if money is not None]
    if not any(currency in check.have for currency in bounds):
        return f"{region} quotes {check.have}: give the budget in that currency."
    return f"{region} quotes {check.have}: raise the budget to that."


def _sentence(check: Check, region: str, demand: Demand) -> str:
    """What to change, or whom to ask, about one filter that fails."""
    assert not check.holds, "nothing is to be changed about what holds"
    match check.name:
        case "placement" if region in demand.excluded:
            return f"It was refused or failed at {region}; if that is mended: intertie task retry."
        case "placement":
            return f"Let placement allow {region}."
        case "lending":
            return f"The owner of {region} {check.have}: ask it, or wait."
        case "data":
            return f"Give the data a `uri`, or copy it to {region}."
        case "latency":
            assert demand.latency is not None, "a bound that fails is there"
            return _nearer(check.have, region, demand.latency.origin)
        case "budget":
            return _dearer(check, region, demand)
        case "deadline":
            return f"{region} needs {check.have}: set `tolerance.deadline` above that."
        case "reachable":
            return f"It can be tried when {region} is heard of again."
        case "state" if check.have == SUPPOSED_DOWN:
            return f"Nothing else can take it while {region} is down."
        case "state":
            return "Its operator or an administrator decides when it takes tasks again."
        case "offer":
            return f"It refuses: {check.have}."
    return "No node there is of that kind: name another in a variant."
