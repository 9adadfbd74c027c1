"""Mutants that miss one kind of event for which a waiting task must be woken."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_WAITING = "federation.domain.offers.waiting"
_WAKEUPS = f"{_WAITING}.wakeups:Wakeups"
_CORE = "federation.domain.core:FederationCore"


def _mutant(name: str, event: str, *cuts: Cut) -> Mutant:
    return Mutant(name, f"A waiting task is looked at again {event}", ("L10",), cuts)


MUTANTS = (
    _mutant(
        "miss_freed_resources",
        "when a run ends",
        Cut(f"{_WAKEUPS}.on_task_change", "if before is None or", "if True or"),
        Cut(f"{_WAKEUPS}.on_summary", "has_other_load(before.summary, after.summary)", "False"),
    ),
    _mutant(
        "miss_returned_reclaim",
        "when a region lends more",
        Cut(f"{_WAITING}.changes:_lent", "return terms and", "return None and"),
    ),
    _mutant(
        "miss_released_quota",
        "when a part of its quota becomes free",
        Cut(f"{_WAKEUPS}.on_limit_change", "if project in self._blocked", "if False"),
    ),
    _mutant(
        "miss_raised_quota",
        "when its project's limits change",
        Cut(f"{_CORE}._change_limits", "self.wakeups.wake_all(event.id)", "pass"),
    ),
    _mutant(
        "miss_new_price",
        "when a price changes",
        Cut(f"{_WAKEUPS}.on_summary", "self.wake_all()", "pass"),
    ),
    _mutant(
        "miss_new_policy",
        "when the residency policy changes",
        Cut(f"{_CORE}._placement_components", "self.wakeups.wake_all", "None"),
    ),
    _mutant(
        "miss_lending_hour",
        "when a region's lending hours begin",
        Cut(f"{_WAITING}.changes:_lending_policy", "return summary.lending", "return None"),
    ),
    _mutant(
        "miss_new_node",
        "when a region has a new kind of node",
        Cut(f"{_WAITING}.changes:_hardware", "in summary.classes", "in ()"),
    ),
    _mutant(
        "miss_uncordon",
        "when a region becomes active",
        Cut(f"{_CORE}._init_regions", "self.wakeups.on_terms_change", "lambda _: None"),
    ),
    _mutant(
        "miss_spill_after",
        "when `spill_after` has passed",
        Cut(
            "federation.domain.offers.rounds:OfferRounds._on_empty_round",
            "timers_ns.append(queue.spill_at_ns)",
            "pass",
        ),
    ),
    _mutant(
        "never_sweep",
        "by the sweep, if no event wakes it",
        Cut(f"{_WAKEUPS}.tick", "self._queue.wake(swept)", "pass"),
    ),
)
