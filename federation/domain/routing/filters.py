"""The filters: a table of named checks, each with what the task needs and what the region has.

Every region is checked by every filter, also after one has failed: `explain` shows them all. The
same filters over whole columns are in `candidates`; a property test holds the two together. A new
filter is a row here and a column there.
"""

from collections.abc import Callable

from federation.domain.regions.fleet import Member
from federation.domain.routing.duration import closes_ms, expected, in_time
from federation.domain.routing.facts import Facts
from federation.domain.routing.fitting import show_classes, show_shape
from federation.domain.routing.latency import Estimated, round_trip
from federation.domain.routing.lending import refusal
from federation.domain.routing.quote import Quote, quote
from federation.domain.routing.scheduling_class import SchedulingClass, unreachable
from intertie.model.money import Money
from intertie.model.pool import NodeClass
from intertie.model.states import RegionState, WaitReason
from intertie.model.task import Check
from intertie.model.units import format_millis
from intertie.ports import NS_PER_MS
from intertie.residency import day_of, decide
from intertie.values import Value

SUPPOSED_DOWN = "one that is supposed to be down"
UNMEASURED = "no measurement"
NOT_ADMITTED = "(estimated; only `latency.allow_estimated` admits it)"


class Subject(Value, frozen=True):
    """What is judged: a region for a demand. `variant` -1 and no `node` if nothing there fits."""

    scheduling_class: SchedulingClass
    member: Member
    facts: Facts
    variant: int
    node: NodeClass | None

    @property
    def region(self) -> str:
        """Id of the region."""
        return self.member.hello.region


class Filter(Value, frozen=True, gc=True):
    """One row: its name, what it says, and why a task waits that nothing else keeps."""

    name: str
    judge: Callable[[Subject], tuple[str, str, bool]]
    reason: WaitReason

    def check(self, subject: Subject) -> Check:
        """The verdict of this filter."""
        assert (subject.node is None) == (subject.variant < 0), "a variant and its node go together"
        need, have, holds = self.judge(subject)
        return Check(self.name, need, have, holds)


def _state(s: Subject) -> tuple[str, str, bool]:
    if s.region in s.facts.down:
        return "an active region", SUPPOSED_DOWN, False
    state = s.member.state
    if state is RegionState.ACTIVE:
        return "an active region", "one that is active", True
    why = f" ({s.member.state_reason})" if s.member.state_reason else ""
    return "an active region", f"one that is {state.lower()}{why}", False


def _reachable(s: Subject) -> tuple[str, str, bool]:
    member, facts = s.member, s.facts
    need = f"a summary younger than {facts.timing.summary_max_age_ms / 1000:g} s"
    if not member.session:
        silent_s = max(0, facts.now.boot_ns - member.last_seen_ns) // (1000 * NS_PER_MS)
        return "a connection", f"been unreachable for {format_millis(silent_s * 1000)}", False
    if member.summary is None:
        return need, "no summary yet", False
    age_ms = (facts.now.boot_ns - member.summary_ns) / NS_PER_MS
    if not member.summary.accepting:
        return "a region that accepts tasks", "one that is not accepting", False
    return need, f"{age_ms / 1000:.1f} s", age_ms <= facts.timing.summary_max_age_ms


def _placement(s: Subject) -> tuple[str, str, bool]:
    scheduling_class, need = s.scheduling_class, []
    if scheduling_class.only:
        need.append("one of " + ", ".join(scheduling_class.only))
    if scheduling_class.barred:
        need.append("none of " + ", ".join((*scheduling_class.never, *scheduling_class.excluded)))
    holds = (
        not scheduling_class.only or s.region in scheduling_class.only
    ) and s.region not in scheduling_class.barred
    have = f"{s.region} (excluded)" if s.region in scheduling_class.excluded else s.region
    return " and ".join(need) or "any", have, holds


def _residency(s: Subject) -> tuple[str, str, bool]:
    within, not_within, need = s.scheduling_class.within, s.scheduling_class.not_within, []
    if within:
        need.append("within " + ", ".join(within))
    if not_within:
        need.append("not within " + ", ".join(not_within))
    if s.scheduling_class.want.sources:
        need.append(
            "a transfer rule for " + ", ".join(i.name for i in s.scheduling_class.want.sources)
        )
    path = s.member.hello.jurisdiction
    ruling = decide(s.facts.policy, s.scheduling_class.want, path, day_of(s.facts.now.utc_ms))
    is_told = ruling.allowed or ruling.rule in need  # what is needed, and where it is, say it all
    have = path if is_told else f"{path} ({ruling.rule}: {ruling.reason})"
    return " and ".join(need) or "any", have, ruling.allowed


def _lending(s: Subject) -> tuple[str, str, bool]:
    terms = s.member.summary.lending if s.member.summary is not None else None
    need = f"a lender to {s.scheduling_class.kind}" + (
        f" of {s.scheduling_class.project}" if s.scheduling_class.project else ""
    )
    if terms is None:
        return need, "lends to all", True
    refused = refusal(s.scheduling_class, terms)
    return need, refused or "lends to it", not refused


def _data(s: Subject) -> tuple[str, str, bool]:
    if not s.scheduling_class.inputs:
        return "no inputs", "-", True
    missing = unreachable(s.scheduling_class.inputs, s.region)
    have = "no copy of " + ", ".join(missing) if missing else "all of them, or where they are"
    return ", ".join(item.name for item in s.scheduling_class.inputs), have, not missing


def _capability(s: Subject) -> tuple[str, str, bool]:
    shapes = s.scheduling_class.shapes
    if s.node is not None:
        have = "nodes that fit" if shapes[s.variant].nodes > 1 else "a node that fits"
        return show_shape(shapes[s.variant]), have, True
    summary = s.member.summary
    have = show_classes(summary.classes) if summary is not None else "not reported its nodes"
    return show_shape(shapes[0]), have or "no nodes", False


def _latency(s: Subject) -> tuple[str, str, bool]:
    bound = s.scheduling_class.latency
    if bound is None:
        return "any", "-", True
    need = f"p95 <= {bound.max_rtt} ms from {bound.origin}"
    known = round_trip(bound, s.region, s.facts.latencies)
    if known is None:
        return need, UNMEASURED, False
    is_estimated = isinstance(known, Estimated)
    have = f"{known.p95_ms:.1f} ms"
    if is_estimated:
        have += " (estimated)" if bound.allow_estimated else f" {NOT_ADMITTED}"
    holds = known.p95_ms <= bound.max_rtt and (bound.allow_estimated or not is_estimated)
    return need, have, holds


def _budget(s: Subject) -> tuple[str, str, bool]:
    total, per_hour = s.scheduling_class.total, s.scheduling_class.per_hour
    if total is None and per_hour is None:
        return "any", "-", True
    bounds = [f"{m} {of}" for m, of in ((total, "in all"), (per_hour, "an hour")) if m is not None]
    need = "at most " + " and ".join(bounds)
    shape = s.scheduling_class.shapes[max(s.variant, 0)]
    run_ms = expected(s.scheduling_class, s.region, s.node, s.facts).run_ms
    found = quote(shape, s.facts.prices.of(s.region), run_ms)
    if found.total is None or found.per_hour is None:
        return need, "no price list", False
    have = f"{found.total} in all, {found.per_hour} an hour"
    return need, have, within_budget(s.scheduling_class, found)


def within_budget(scheduling_class: SchedulingClass, price: Quote) -> bool:
    """Whether a region with this quote is worth starting in.

    The ledger enforces the total while the task runs. Here it excludes a region only if the user's
    own estimate does not fit, never because of a duration that was assumed.
    """
    if price.total is None or price.per_hour is None:
        return False
    cost = (
        price.total
        if scheduling_class.work.source == "estimate"
        else Money(price.total.currency, 0)
    )
    return _covers(scheduling_class.total, cost) and _covers(
        scheduling_class.per_hour, price.per_hour
    )


def _covers(bound: Money | None, price: Money) -> bool:
    """A price in another currency is no price: nobody here knows what it is worth."""
    if bound is None:
        return True
    return bound.currency == price.currency and price.total_nanos <= bound.total_nanos


def _deadline(s: Subject) -> tuple[str, str, bool]:
    deadline_ms = s.scheduling_class.deadline_ms
    if not deadline_ms:
        return "any", "-", True
    ends_ms = closes_ms(s.member.summary)
    ahead = expected(s.scheduling_class, s.region, s.node, s.facts, ends_ms)
    have = format_millis(round(ahead.total_ms(0.0)))
    if s.scheduling_class.work.is_guess:
        have += " (assumed)"
    need = f"success within {format_millis(deadline_ms)}"
    return need, have, in_time(s.scheduling_class, ahead)


FILTERS: tuple[Filter, ...] = (
    Filter("state", _state, WaitReason.NO_MATCHING_REGION),
    Filter("reachable", _reachable, WaitReason.STALE),
    Filter("placement", _placement, WaitReason.NO_MATCHING_REGION),
    Filter("residency", _residency, WaitReason.RESIDENCY),
    Filter("lending", _lending, WaitReason.NO_MATCHING_REGION),
    Filter("data", _data, WaitReason.NO_MATCHING_REGION),
    Filter("capability", _capability, WaitReason.NO_MATCHING_REGION),
    Filter("latency", _latency, WaitReason.LATENCY),
    Filter("budget", _budget, WaitReason.BUDGET),
    Filter("deadline", _deadline, WaitReason.NO_MATCHING_REGION),
)
"""In the order in which they are shown."""

BY_NAME = {row.name: row for row in FILTERS}


def reason_of(failed: set[str]) -> WaitReason:
    """Why a region cannot take a task that fails these filters."""
    assert failed, "a reason for nothing"
    if "residency" in failed:
        return WaitReason.RESIDENCY
    if len(failed) == 1:
        return BY_NAME[failed.pop()].reason
    return WaitReason.NO_MATCHING_REGION
