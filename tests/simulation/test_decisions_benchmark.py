"""The yardstick of `bench.decisions`: its best region, and its expected cost of failures."""

from dataclasses import replace

import pytest

from bench import decisions
from bench.decisions_situations import Submission, generate
from bench.decisions_twin import SAVE_INTERVAL_MS
from bench.gavel import K80, P100, V100, GavelJob
from intertie.model.spec import CheckpointSpec, Tolerance
from tests.simulation.test_federation_twin import HOUR, region, simulate, snapshot, spec, task

JOBS = [GavelJob("train", gpus, {V100: 1, P100: 0.6, K80: 0.2}) for gpus in (1, 2, 4, 8)]


def test_no_rule_beats_the_best_pinned_region() -> None:
    for number in range(5):
        scored = decisions.score(generate(1, number, JOBS))
        assert min(map(scored.regret, scored.outcomes)) > 0.999
        assert "took lab-" in decisions.describe(scored, "warm")


@pytest.mark.parametrize(("saves", "rate"), [(False, 0.25), (True, 1.5)])
def test_the_expected_time_is_the_mean_of_random_failures(saves: bool, rate: float) -> None:
    given = generate(1, 0, JOBS)
    lab = replace(given.labs[0], model=V100, slowdown=1.0, failures_per_hour=rate)
    alone = replace(given, labs=(lab,), home="", sources=(), origin=None, saves=saves, earlier=())
    scored = decisions.score(replace(alone, measured=Submission(work_ms=4 * HOUR, occupants=())))

    checkpoint = CheckpointSpec(interval=SAVE_INTERVAL_MS) if saves else None
    job = task(240, spec(1, checkpoint=checkpoint, tolerance=Tolerance(max_attempts=100)))
    results = simulate(snapshot([region(nodes=25, failures_per_hour=rate)], [job] * 100))
    mean_h = sum(run.end_ms - run.start_ms for each in results for run in each.runs) / 100 / HOUR
    assert scored.expected_h(scored.pins[0]) == pytest.approx(mean_h, rel=0.12)
