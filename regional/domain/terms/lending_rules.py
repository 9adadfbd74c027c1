"""Pure rules of the lending policy: when, to whom and how much is lent, and which guests stop."""

from collections.abc import Iterable, Mapping, Sequence

from intertie.base.values import Value, changed
from intertie.model.inputs import items_of
from intertie.model.lending import Hours, Lending, Quantity
from intertie.model.partners import federation_of, unqualified_project
from intertie.model.pool import WHOLE, LendingLimit, LendingTerms, NodeClass, ResourceRequest
from intertie.model.run_limits import RunLimits
from intertie.model.spec import TaskSpec
from intertie.model.units import (
    DAY_MS,
    MINUTE_MS,
    format_millis,
)
from intertie.rules.capability.matching import model_matches
from regional.domain.runs.run import RegionRank
from regional.domain.terms.partner_rules import projects_of
from serverlib.rules.capability.matching import common_models

USER_BANNED = "the region has banned the user who submitted the task"
_NO_NETWORK = "the region gives guests no network"
_EPOCH_WEEKDAY = 3
"""1970-01-01 was a Thursday."""
_WEEK_DAYS = 7
_MAX_ANNOUNCED_CAPS = 256
"""Keeps a summary small. The region's offers still enforce all caps."""


class Guest(Value, frozen=True):
    """A placed guest run: the resources that it uses, and the work that stopping it would lose."""

    key: str
    project: str
    quantity: Quantity
    unsaved_ms: int
    interruptible: bool = False


def total_quantity(request: ResourceRequest) -> Quantity:
    """Return the resources of a request, summed over its nodes. Devices are in thousandths."""
    return rank_quantity(request, request.nodes)


def rank_quantity(request: ResourceRequest, ranks: int = 1) -> Quantity:
    """Return the resources of some ranks of a request. Devices are in thousandths."""
    cpu = request.cpu
    memory = request.memory
    devices = request.device_millis
    return Quantity(cpu=cpu * ranks, memory=memory * ranks, devices=devices * ranks)


def in_thousandths(quantity: Quantity) -> Quantity:
    """Convert the whole devices of a policy to the unit in which guests are counted."""
    return changed(quantity, devices=quantity.devices * WHOLE)


def is_unrestricted(policy: Lending) -> bool:
    """Return whether a policy lends everything, to everyone and at all times."""
    return changed(policy, revision=0) == Lending()


def is_open(hours: Sequence[Hours], utc_ms: int) -> bool:
    """Return whether a time is within the lending hours. No hours means always."""
    return not hours or any(_covers(span, utc_ms) for span in hours)


def open_ms(hours: Sequence[Hours], utc_ms: int) -> int:
    """Return how long lending stays open: 0 if it is closed, -1 if for more than a week."""
    if not is_open(hours, utc_ms):
        return 0
    change = next_change_ms(hours, utc_ms)
    return -1 if change is None else change - utc_ms


def next_change_ms(hours: Sequence[Hours], utc_ms: int) -> int | None:
    """Return when lending next opens or closes (UTC ms), or None if it never does."""
    now = is_open(hours, utc_ms)
    day = utc_ms // DAY_MS * DAY_MS
    edges = sorted(
        edge
        for span in hours
        for at in range(-1, _WEEK_DAYS + 1)
        for minute in (span.start_minute, span.end_minute)
        if (edge := day + at * DAY_MS + minute * MINUTE_MS) > utc_ms
    )
    return next((edge for edge in edges if is_open(hours, edge) is not now), None)


def lent_quantity(
    policy: Lending, pool: Quantity, reclaimed: Iterable[Quantity], utc_ms: int
) -> Quantity:
    """Return the total that guests may use: the share, limited by the floor, minus the reclaims."""
    if not policy.lends or not is_open(policy.hours, utc_ms):
        return Quantity()
    left = pool.minus(policy.floor)
    shared = pool.share(policy.share)
    amount = Quantity(
        cpu=min(left.cpu, shared.cpu),
        memory=min(left.memory, shared.memory),
        devices=min(left.devices, shared.devices),
    )
    for quantity in reclaimed:
        amount = amount.minus(quantity)
    return amount


def with_lent_ratios(c: NodeClass, policy: Lending, pool: Quantity) -> NodeClass:
    """Lower what a class offers for each device, so that default sizes stay within the policy."""
    when_open = _lent_when_open(policy, pool)
    for limit in (when_open, *(cap.limit for cap in policy.caps)):
        # A cap affects all projects here. One that does not limit devices must suit only one node.
        devices = limit.devices if limit.devices <= when_open.devices else c.max_devices
        if devices and limit.cpu and limit.memory:
            cpu = min(c.cpu_per_device, limit.cpu // devices)
            memory = min(c.memory_per_device, limit.memory // devices)
            c = changed(c, cpu_per_device=cpu, memory_per_device=memory)
    return c


def admission_refusal(
    policy: Lending, spec: TaskSpec, project: str, *, at_home: bool, reclaimable: bool | None
) -> str:
    """Return why the policy does not admit a run on the terms of its `Assignment`, or ""."""
    if at_home and project not in policy.home_projects:
        return f"the region is not the home of {project}"
    if at_home:
        return run_time_refusal(policy, spec, at_home=True)
    if policy.reclaims_for_home and reclaimable is False:
        return "the region takes machines back for its own people, which the run has not accepted"
    return rejection_reason(policy, spec, project)


def run_refusal(policy: Lending, run: RegionRank, *, reclaimable: bool | None = None) -> str:
    """Return why the policy does not admit a run, whether it is new or running, or ""."""
    request = run.request
    if request.principal in policy.banned_users:
        return USER_BANNED
    is_holder = request.needs_booking or run.placement.is_booked
    if refusal := admission_refusal(
        policy_for_holders(policy) if is_holder else policy,
        run.variant_spec,
        run.project,
        at_home=request.at_home,
        reclaimable=reclaimable,
    ):
        return refusal
    if not run.is_guest:
        return ""
    # A new run gets these three terms from the policy. An older one has those of an earlier policy.
    if policy.network == "none" and not request.offline:
        return _NO_NETWORK
    longest_ms = run_limits_of(policy, run.spec, at_home=False).longest_ms
    if longest_ms and not 0 < run.timeout_ms <= longest_ms:
        return f"the region's longest run is now {format_millis(longest_ms)}"
    model = run.placement.model
    if model and not is_holder and not model_matches(policy.models, model):
        return f"the region does not lend its {model}"
    return ""


def policy_for_holders(policy: Lending) -> Lending:
    """Return what admits a guest to the nodes that it has booked.

    The booking replaces the terms on who may borrow what and when. Those on what a guest may do
    there, and for how long, still apply.
    """
    return changed(policy, lends=True, projects=(), protect_guests=True)


def rejection_reason(policy: Lending, spec: TaskSpec, project: str) -> str:
    """Return why the policy does not admit a guest, or an empty string if it does."""
    if not policy.lends:
        return "the region does not lend now"
    listed = projects_of(policy.projects, federation_of(project))
    if listed and project not in listed:
        return f"the region does not lend to {unqualified_project(project)}"
    if policy.kinds and spec.kind not in policy.kinds:
        return f"the region lends to {', '.join(policy.kinds)}, not to {spec.kind}"
    if spec.workspace is not None and not policy.allow_exec:
        return "the region does not allow `task exec`, which a workspace needs"
    data_classes = (spec.residency.data_class, *(item.data_class for _, item in items_of(spec)))
    refused = [name for name in data_classes if name and name not in policy.data_classes]
    if policy.data_classes and refused:
        return f"the region does not accept data of class {refused[0]}"
    is_gang = spec.gang is not None and spec.gang.nodes > 1
    if policy.network == "none" and (is_gang or spec.run.network == "internet"):
        return _NO_NETWORK
    if refusal := run_time_refusal(policy, spec, at_home=False):
        return refusal
    write_ms = spec.checkpoint.write_time if spec.checkpoint is not None else 0
    if policy.revision and write_ms > policy.notice:
        notice, needed = format_millis(policy.notice), format_millis(write_ms)
        return f"the region gives notice of {notice}, and writing a checkpoint takes {needed}"
    return ""


def run_limits_of(policy: Lending, spec: TaskSpec, *, at_home: bool) -> RunLimits:
    """Return the default and the longest run time of a task."""
    is_endless = spec.service is not None or spec.workspace is not None
    return policy.run_limits(at_home=at_home, is_endless=is_endless)


def run_time_refusal(policy: Lending, spec: TaskSpec, *, at_home: bool) -> str:
    """Return why a task may not run for as long as it asks, or an empty string."""
    limits = run_limits_of(policy, spec, at_home=at_home)
    if limits.admits(spec.run.timeout):
        return ""
    longest = format_millis(limits.longest_ms)
    return f"the region's longest run is {longest}: set run.timeout to that or less"


def restrict_to_lent_models(policy: Lending, request: ResourceRequest) -> ResourceRequest | None:
    """Limit a request to the device models that are lent, or return None if it accepts none."""
    if not policy.models or not request.devices:
        return request
    models = common_models(policy.models, request.device_models)
    return changed(request, device_models=models) if models else None


class Quota(Value, frozen=True):
    """The total that guests may use, and what they use now, in total and by project.

    Devices are in thousandths, because guests can hold shares.
    """

    policy: Lending
    limit: Quantity
    used: Quantity
    by_project: Mapping[str, Quantity]

    def units(self, project: str, request: ResourceRequest, max_units: int) -> int:
        """Return how many more runs of this size a project may start, up to `max_units`."""
        left, needed = self.limit.minus(self.used), total_quantity(request)
        cap = self.policy.cap(project)
        used = self.by_project.get(project, Quantity())
        own = in_thousandths(cap).minus(used) if cap is not None else left
        bounds = [
            min(total_left, project_left) // per_run
            for total_left, project_left, per_run in (
                (left.cpu, own.cpu, needed.cpu),
                (left.memory, own.memory, needed.memory),
                (left.devices, own.devices, needed.devices),
            )
            if per_run
        ]
        return min(max_units, *bounds)

    def devices_left(self, project: str) -> int:
        """Return the thousandths of a device that a project may still take."""
        thousandth = ResourceRequest(cpu=0, memory=0, disk=0, devices=1, fraction=1)
        return self.units(project, thousandth, self.limit.devices)

    def terms(self, pool: Quantity, utc_ms: int) -> LendingTerms:
        """Return the terms for the summary of a region whose pool has this size."""
        policy, left = self.policy, self.limit.minus(self.used)
        return LendingTerms(
            open=policy.lends and is_open(policy.hours, utc_ms),
            projects=policy.projects,
            kinds=policy.kinds,
            data_classes=policy.data_classes,
            models=policy.models,
            longest_run_ms=policy.longest_run,
            longest_home_run_ms=policy.longest_home_run,
            default_run_ms=policy.default_run,
            closes_in_ms=max(0, open_ms(policy.hours, utc_ms)),
            left_cpu=left.cpu,
            left_memory=left.memory,
            left_devices=left.devices // WHOLE,
            left_share=left.devices % WHOLE,
            notice_ms=policy.notice,
            network=policy.network,
            forbids_exec=not policy.allow_exec,
            banned_users=policy.banned_users,
            home_projects=policy.home_projects,
            reclaims_for_home=policy.reclaims_for_home,
            limits=_lasting_limits(policy, pool),
        )

    def has_left(self, request: ResourceRequest) -> bool:
        """Return whether a run fits in the total, whatever the cap of its project."""
        return self.limit.minus(self.used).covers(total_quantity(request))

    def could_admit(self, project: str, request: ResourceRequest) -> bool:
        """Return whether a run would fit if no guest were running."""
        return Quota(self.policy, self.limit, Quantity(), {}).units(project, request, 1) == 1

    def charge(self, project: str, request: ResourceRequest, sign: int = 1) -> Quota:
        """Return the quota after a run of a project has started, or has ended if `sign` is -1."""
        quantity, apply = total_quantity(request), Quantity.plus if sign > 0 else Quantity.minus
        by_project = dict(self.by_project)
        by_project[project] = apply(by_project.get(project, Quantity()), quantity)
        return changed(self, used=apply(self.used, quantity), by_project=by_project)


def _lasting_limits(policy: Lending, pool: Quantity) -> tuple[LendingLimit, ...]:
    """Return the limits that remain when all guests have left and all reclaims have ended."""
    limits = {cap.project: cap.limit for cap in policy.caps[:_MAX_ANNOUNCED_CAPS]}
    if (total := _lent_when_open(policy, pool)) != pool:
        limits[""] = total
    return tuple(
        LendingLimit(project=project, cpu=limit.cpu, memory=limit.memory, devices=limit.devices)
        for project, limit in limits.items()
    )


def _lent_when_open(policy: Lending, pool: Quantity) -> Quantity:
    return lent_quantity(changed(policy, lends=True, hours=()), pool, (), 0)


def over_caps(policy: Lending, guests: Sequence[Guest]) -> list[str]:
    """Return the keys of the guests to stop, so that each project fits in its cap."""
    by_project: dict[str, list[Guest]] = {}
    for guest in guests:
        by_project.setdefault(guest.project, []).append(guest)
    return [
        key
        for cap in policy.caps
        for key in select_victims(by_project.get(cap.project, ()), in_thousandths(cap.limit))
    ]


def select_victims(guests: Sequence[Guest], amount: Quantity) -> Sequence[str]:
    """Return the keys of the guests to stop, so that the others fit in `amount`.

    Interruptible guests go first. Within each group, the guest with the least unsaved work per
    freed excess goes first. Guests of equal size free the same amount, so each step compares only
    the cheapest guest of each size. This keeps it fast for thousands of guests.
    """
    used = Quantity()
    by_size: dict[tuple[bool, Quantity], list[Guest]] = {}
    for guest in guests:
        used = used.plus(guest.quantity)
        by_size.setdefault((guest.interruptible, guest.quantity), []).append(guest)
    for group in by_size.values():
        group.sort(key=lambda guest: (guest.unsaved_ms, guest.key), reverse=True)
    evicted: list[str] = []
    while by_size and not amount.covers(used):
        chosen = _pop_cheapest(by_size, used.minus(amount))
        used = used.minus(chosen.quantity)
        evicted.append(chosen.key)
    assert amount.covers(used), "the remaining guests fit"
    return evicted


def _pop_cheapest(by_size: dict[tuple[bool, Quantity], list[Guest]], excess: Quantity) -> Guest:
    """Remove and return the next victim. Each list is sorted with its cheapest guest last."""
    costs = {}
    for size, group in by_size.items():
        guest = group[-1]
        if (relief := _relief(guest.quantity, excess)) > 0:
            costs[size] = (not guest.interruptible, guest.unsaved_ms / relief, guest.key)
    size = min(costs, key=costs.__getitem__)
    chosen = by_size[size].pop()
    if not by_size[size]:
        del by_size[size]
    return chosen


def _relief(quantity: Quantity, excess: Quantity) -> float:
    """Return the fraction of the excess that is freed, summed over three resources (0 to 3)."""
    parts = (
        (quantity.cpu, excess.cpu),
        (quantity.memory, excess.memory),
        (quantity.devices, excess.devices),
    )
    return sum(min(amount, need) / need for amount, need in parts if need)


def _covers(span: Hours, utc_ms: int) -> bool:
    day, minute = utc_ms // DAY_MS, utc_ms % DAY_MS // MINUTE_MS
    weekday = (day + _EPOCH_WEEKDAY) % _WEEK_DAYS
    if span.start_minute < span.end_minute:
        return weekday in span.days and span.start_minute <= minute < span.end_minute
    yesterday = (weekday - 1) % _WEEK_DAYS
    return (weekday in span.days and minute >= span.start_minute) or (
        yesterday in span.days and minute < span.end_minute
    )
