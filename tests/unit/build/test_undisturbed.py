"""The benchmark `undisturbed` tells a wrong result from a right one, and follows its seed."""

from bench.undisturbed_programs import WORKLOADS, Workload
from bench.undisturbed_results import result_error
from bench.undisturbed_trials import Fault, FaultPlan

REFERENCE = {"rows.txt": ["a", "b"], "model.npy": ["digest"]}


def test_any_difference_from_the_undisturbed_result_is_named() -> None:
    workload = Workload("job", "rows.txt")
    assert not result_error(workload, REFERENCE, REFERENCE)
    cases: dict[str, dict[str, list[str]]] = {
        "rows.txt has 3 rows of 2": REFERENCE | {"rows.txt": ["a", "a", "b"]},
        "model.npy has 'other' for 'digest'": REFERENCE | {"model.npy": ["other"]},
        "model.npy is missing": {"rows.txt": ["a", "b"]},
        "part is extra": REFERENCE | {"part": []},
    }
    for message, result in cases.items():
        assert result_error(workload, result, REFERENCE) == message


def test_a_result_that_is_wrong_in_both_runs_is_found() -> None:
    assert result_error(Workload("job", "rows.txt"), {}, {})
    assert result_error(Workload("job", "rows.txt", ["a", "b", "c"]), REFERENCE, REFERENCE)


def test_each_seed_has_all_faults_at_its_own_steps() -> None:
    plans = [FaultPlan.from_seed(seed) for seed in range(10)]
    assert plans == [FaultPlan.from_seed(seed) for seed in range(10)]
    assert all(set(plan.faults) == set(Fault) for plan in plans)
    for workload in WORKLOADS:
        assert all(script.is_file() for script in workload.script_files)
        assert len({tuple(plan.stop_steps(workload)) for plan in plans}) > 1
