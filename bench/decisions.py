"""How close the router comes to the best region: `python -m bench.decisions [-o json]`.

This is a simulation. Each situation has 3 to 6 labs and one job (`bench.decisions_situations`). The
twin pins the job to each lab in turn, and then lets the production router place it. Regret is the
job's time to finish, divided by the best pinned time. The best is known only in hindsight, so no
router can reach 1: half of the other tasks state no duration, and some models were never tried.

Figures that end in `_cold` are for a federation without any history. For the others, other projects
have run in each lab, and the same router has placed three earlier runs of the job.

A job that saves is interruptible, so it may move. Figures that end in `_short` are for separate
situations, with jobs of 5 seconds to 10 minutes. A small delay is a large regret there.

Failures are random in those earlier runs. The measured run counts their expected cost instead, from
the true rate, so that luck does not decide its regret. No owner takes its machines back from the
measured run; `bench.sharing` measures that.

The baselines:
- `v0_7` is the code of release 0.7.0, in the same situations and with its own earlier runs.
- `idle_first` takes a free home, else any lab with enough free GPUs, else the first to start it.
- `least_loaded` takes the lab with the fewest running and queued GPUs. The home wins a tie.
"""

import argparse
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

from bench.decisions_situations import GB, LONG_MS, MBIT, SHORT_MS, LabSite, Situation, generate
from bench.decisions_twin import SAVE_INTERVAL_MS, RunOutcome, pinned, routed
from bench.gavel import THROUGHPUTS, read_gavel_jobs
from bench.harness import Figure, Report, quantile, require
from bench.previous_release import figures_of, release_tree, require_release
from intertie.model.units import HOUR_MS

SITUATIONS = 500
_SITUATIONS_PER_SHORT = 5
_TARGETS = {
    "regret_mean": "target <= 1.15",
    "regret_p95": "target <= 1.8",
    "regret_mean_cold": "target <= 1.45",
}
_RULES = {
    "warm": "{}",
    "cold": "{}_cold",
    "idle_first": "idle_first_{}",
    "least_loaded": "least_loaded_{}",
}
"""How the metrics of each rule are named. The simple rules use no history."""
_CAUSES = ("untried_model_at_home", "untried_model", "transfer", "spared_guest", "wait", "other")


@dataclass(frozen=True)
class ScoredSituation:
    """A situation, its outcome in each allowed lab, and its outcome under each rule."""

    situation: Situation
    pins: Sequence[RunOutcome]
    outcomes: Mapping[str, RunOutcome]

    def regret(self, rule: str) -> float:
        """Return a rule's time to finish, relative to the best."""
        return self.expected_h(self.outcomes[rule]) / min(map(self.expected_h, self.pins))

    def expected_h(self, outcome: RunOutcome) -> float:
        """Return the time to finish, with the expected cost of failures in a Poisson process.

        A job with checkpoints resumes in its lab. Any other starts again wherever that is best.
        Otherwise one choice of a very unreliable lab would count as years, and decide the mean.
        """
        lab = outcome.lab
        if self.situation.saves and len(outcome.held_ms) > 1:  # It has moved.
            repeats = (
                ms * (self._until_success_h(at) / self.run_h(at) - 1) for at, ms in outcome.held_ms
            )
            return (outcome.ended_ms + sum(repeats)) / HOUR_MS
        if self.situation.saves:
            return self._start_h(outcome) + self._until_success_h(lab)
        elsewhere_h = min(self._start_h(pin) + self._until_success_h(pin.lab) for pin in self.pins)
        repeat_h = min(self._until_success_h(lab), elsewhere_h)
        failure_chance = -math.expm1(-lab.failures_per_hour * self.run_h(lab))
        first_run_h = failure_chance / lab.failures_per_hour
        # A failure can end a slow run early, but a rule gets no credit for that.
        return self._start_h(outcome) + max(
            self.run_h(lab), first_run_h + failure_chance * repeat_h
        )

    def cause(self) -> str:
        """Return which of the `_CAUSES` has cost the most time in the run with a history."""
        chosen, best = self.outcomes["warm"], min(self.pins, key=self.expected_h)
        if best.guests_lost_gpu_h and not chosen.guests_lost_gpu_h:
            return "spared_guest"
        models = {chosen.lab.model, best.lab.model}
        speed = "other"
        if len(models) > 1 and not models <= chosen.earlier_models:
            speed = (
                "untried_model_at_home"
                if chosen.lab.name == self.situation.home
                else "untried_model"
            )
        wait_h = (chosen.placed_ms - best.placed_ms) / HOUR_MS
        hours = {
            "wait": wait_h,
            "transfer": self._start_h(chosen) - self._start_h(best) - wait_h,
            speed: self.run_h(chosen.lab) - self.run_h(best.lab),
        }
        rest_h = self.expected_h(chosen) - self.expected_h(best) - sum(hours.values())
        hours["other"] = hours.get("other", 0) + rest_h
        return max(hours, key=hours.__getitem__)

    def run_h(self, lab: LabSite) -> float:
        """Return the duration of an undisturbed run."""
        speed = self.situation.job.speeds[lab.model] / lab.slowdown
        return self.situation.measured.work_ms / speed / HOUR_MS

    def _start_h(self, outcome: RunOutcome) -> float:
        return outcome.ended_ms / HOUR_MS - self.run_h(outcome.lab)

    def _until_success_h(self, lab: LabSite) -> float:
        """Each stretch t between saves takes (exp(rate * t) - 1) / rate (Daly, FGCS 2006)."""
        run_h = self.run_h(lab)
        stretch_h = min(run_h, SAVE_INTERVAL_MS / HOUR_MS) if self.situation.saves else run_h
        rate = lab.failures_per_hour
        return run_h / stretch_h * math.expm1(rate * stretch_h) / rate


def score(situation: Situation) -> ScoredSituation:
    """Play a situation under each rule."""
    pins = pinned(situation)

    def load(pin: RunOutcome) -> int:
        return sum(each.gpus for each in situation.measured.occupants if each.lab == pin.lab.name)

    def is_away(pin: RunOutcome) -> bool:
        return pin.lab.name != situation.home

    free = [pin for pin in pins if load(pin) + situation.job.gpus <= 8]
    first_to_start = min(pins, key=lambda pin: pin.placed_ms)
    outcomes = {
        "warm": routed(situation, has_history=True),
        "cold": routed(situation, has_history=False),
        "idle_first": min(free, key=is_away, default=first_to_start),
        "least_loaded": min(pins, key=lambda pin: (load(pin), is_away(pin))),
    }
    return ScoredSituation(situation, pins, outcomes)


def score_all(
    seed: int, count: int, lengths_ms: tuple[int, int] = LONG_MS
) -> list[ScoredSituation]:
    """Generate situations and play them."""
    jobs = read_gavel_jobs()
    scored = []
    for number in range(count):
        scored.append(score(generate(seed, number, jobs, lengths_ms)))
        if len(scored) % 100 == 0:
            print(f"simulated {len(scored)} of {count} situations", file=sys.stderr)
    return scored


def figures(scored: Sequence[ScoredSituation]) -> Iterator[Figure]:
    """Yield the figures of each rule."""
    for rule, pattern in _RULES.items():
        regrets = [each.regret(rule) for each in scored]
        lost = (each.outcomes[rule].guests_lost_gpu_h for each in scored)
        rtts = [
            origin.rtt_ms(each.outcomes[rule].lab)
            for each in scored
            if (origin := each.situation.origin)
        ]
        for name, value, unit in (
            ("regret_mean", fmean(regrets), "times the best"),
            ("regret_p95", quantile(regrets, 0.95), "times the best"),
            ("guests_lost", fmean(lost), "GPU-h per situation"),
            ("origin_rtt", fmean(rtts or [0]), "ms"),
        ):
            metric = pattern.format(name)
            yield Figure(metric, value, unit, _TARGETS.get(metric, ""))


def short_figures(scored: Sequence[ScoredSituation]) -> Iterator[Figure]:
    """Yield the regret of short jobs, and how much later than in the best lab they end."""
    for rule, pattern in _RULES.items():
        regrets = [each.regret(rule) for each in scored]
        delays_s = [
            3600 * each.expected_h(each.outcomes[rule]) * (1 - 1 / each.regret(rule))
            for each in scored
        ]
        for name, value, unit in (
            ("regret_mean", fmean(regrets), "times the best"),
            ("regret_p95", quantile(regrets, 0.95), "times the best"),
            ("delay_mean", fmean(delays_s), "s"),
        ):
            yield Figure(f"{pattern.format(name)}_short", value, unit)


def causes(scored: Sequence[ScoredSituation]) -> Iterator[Figure]:
    """Divide `regret_mean` minus 1 by its causes, and yield the regret if each model was tried."""
    for cause in _CAUSES:
        excess = sum(each.regret("warm") - 1 for each in scored if each.cause() == cause)
        yield Figure(f"regret_from_{cause}", excess / len(scored), "of the mean")
    regrets = [
        each.regret("warm")
        for each in scored
        if {pin.lab.model for pin in each.pins} <= each.outcomes["warm"].earlier_models
    ]
    if regrets:
        note = f"{len(regrets)} situations"
        yield Figure("regret_mean_models_tried", fmean(regrets), "times the best", note)
        yield Figure("regret_p95_models_tried", quantile(regrets, 0.95), "times the best", note)


def release_figures(seed: int, count: int, ours: Sequence[Figure]) -> Iterator[Figure]:
    """Yield the figures of the router of 0.7."""
    command = ["-m", "bench.decisions", "-o", "json", "--without-release"]
    with release_tree("decisions", "decisions_situations", "decisions_twin", "gavel") as tree:
        old = figures_of(tree, [*command, f"--seed={seed}", f"--situations={count}"])
    for figure in ours:
        value = old[figure.metric]
        if not figure.metric.startswith(("idle_first", "least_loaded")):
            yield Figure(f"v0_7_{figure.metric}", value, figure.unit)
        elif not math.isclose(value, figure.value, rel_tol=0.01, abs_tol=0.001):
            # These rules do not use the router, so both simulations must agree on them.
            print(f"Warning: with 0.7, {figure.metric} is {value}.", file=sys.stderr)


def describe(scored: ScoredSituation, rule: str) -> str:
    """Return what each lab would have given, and what the rule took."""
    situation, chosen = scored.situation, scored.outcomes[rule]
    job = f"{situation.job.name} on {situation.job.gpus} GPUs"
    if situation.saves:
        job += ", with checkpoints"
    if situation.sources:
        job += f", {situation.data_bytes / GB:.0f} GB at {' and '.join(situation.sources)}"
    lines = [
        f"Situation {situation.number}, regret {scored.regret(rule):.2f}: {job}",
        f"  {'hours':<14}{'model':<6}{'wait':>7}{'copy':>7}{'run':>7}{'failures':>9}{'total':>8}",
    ]
    for outcome in (*scored.pins, chosen):
        lab = outcome.lab
        label = f"took {lab.name}" if outcome is chosen else lab.name
        wait_h = outcome.placed_ms / HOUR_MS
        ended_h = outcome.ended_ms / HOUR_MS
        run_h = scored.run_h(lab)
        total_h = scored.expected_h(outcome)
        copy_h = abs(ended_h - wait_h - run_h)
        notes = "" if outcome is chosen else ", ".join(_notes(situation, outcome))
        lines.append(
            f"  {label:<14}{lab.model.partition('-')[0]:<6}{wait_h:7.2f}{copy_h:7.2f}{run_h:7.2f}"
            f"{total_h - ended_h:9.2f}{total_h:8.2f}  {notes}"
        )
    return "\n".join(lines)


def _notes(situation: Situation, pin: RunOutcome) -> Iterator[str]:
    lab = pin.lab
    if lab.name == situation.home:
        yield "home"
    if lab.slowdown > 1:
        yield "saturated"
    if lab.failures_per_hour >= 0.01:
        yield f"{lab.failures_per_hour:.2f} failures/h"
    if situation.sources and lab.name not in situation.sources:
        rate = max(situation.links[source, lab.name] for source in situation.sources)
        declared = f"{lab.port / MBIT:.0f}" if lab.declares_port else "none"
        used = "used" if lab.has_used_source else "unused"
        yield f"{rate / MBIT:.0f} Mbit/s (declared {declared}, {used} by others)"
    for each in situation.measured.occupants:
        if each.lab == lab.name and pin.placed_ms > 60_000:
            stated = f"{each.stated_ms / HOUR_MS:.1f} h" if each.stated_ms else "nothing"
            yield f"behind a task of age {each.age_ms / HOUR_MS:.1f} h that states {stated}"
    if pin.guests_lost_gpu_h:
        yield f"a guest loses {pin.guests_lost_gpu_h:.1f} GPU-h"


def main() -> int:
    """Run the study."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--situations", type=int, default=SITUATIONS)
    parser.add_argument("--without-release", action="store_true", help="do not run 0.7")
    parser.add_argument("--worst", type=int, default=0, metavar="N", help="describe N situations")
    parser.add_argument("--worst-of", choices=_RULES, default="warm")
    options = parser.parse_args()
    if options.situations < 1:
        parser.error("--situations must be at least 1")
    require(THROUGHPUTS)
    if not options.without_release:
        require_release("--without-release")
    scored = score_all(options.seed, options.situations)
    scored.sort(key=lambda each: -each.regret(options.worst_of))
    for each in scored[: options.worst]:
        print(describe(each, options.worst_of), end="\n\n", file=sys.stderr)
    out = Report("decisions", options.output == "json")
    out.add(Figure("situations", len(scored), f"from seed {options.seed}"))
    short = score_all(options.seed, -(-options.situations // _SITUATIONS_PER_SHORT), SHORT_MS)
    ours = [*figures(scored), *short_figures(short)]
    for figure in (*ours, *causes(scored)):
        out.add(figure)
    if not options.without_release:
        for figure in release_figures(options.seed, options.situations, ours):
            out.add(figure)
    return 0


if __name__ == "__main__":
    sys.exit(main())
