"""Programs whose files look like something else: a log, a numbered save or a first save."""

import random
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from intertie.model.task import SaveState
from tests.support.observed_directory import ObservedDirectory

ROWS = b"a,b\n" * 3_000


def weights(step: int) -> bytes:
    return random.Random(step).randbytes(50_000)


@pytest.fixture
def directory(tmp_path: Path) -> ObservedDirectory:
    return ObservedDirectory(tmp_path)


def test_a_position_is_not_restored_without_its_rewritten_table(
    directory: ObservedDirectory,
) -> None:
    for step in range(1, 4):
        directory.write("results.csv", ROWS * step)
        directory.write("position", b"%d" % step)
        directory.wait(5)
        directory.store()
    directory.write("results.csv", ROWS, close=False)
    directory.wait(0.2)
    assert directory.kill().state is SaveState.INCOMPLETE


@pytest.mark.parametrize("name", ["model", "model-{}", "step-{}/model", "temporary"])
def test_the_longest_save_is_measured(directory: ObservedDirectory, name: str) -> None:
    for step, seconds in enumerate((3, 8, 5)):
        directory.write("log", ROWS, close=False)
        directory.wait(60)
        assert bool(directory.timer.longest_ms) == (step > 1)  # One small file may be no save.
        directory.write(name.format(step), weights(step), close=False)
        directory.wait(seconds)
        directory.write(name.format(step), weights(step))
        if name == "temporary":
            (directory.root / name).rename(directory.root / "model")
        directory.wait(60)
        directory.store()
    directory.write("log", ROWS)
    assert 8_000 <= directory.timer.longest_ms < 8_100


def test_a_temporary_file_replaces_no_save(directory: ObservedDirectory) -> None:
    for step in range(3):
        directory.write("new", weights(step))
        directory.wait(0.2)
        (directory.root / "new").rename(directory.root / "model")
        directory.wait(30)
        directory.store()
    directory.write("new", b"\0", close=False)
    directory.wait(0.2)
    marks = directory.kill()
    assert marks.state is SaveState.COMPLETE
    assert marks.unfinished == {"new"}


def test_a_trial_of_a_sweep_is_saved_before_its_result(directory: ObservedDirectory) -> None:
    for trial in range(3):
        directory.write(f"{trial}/config", b"{}")
        for step in range(4):
            directory.write(f"{trial}/last.pt", weights(step))
            directory.wait(30)
        assert directory.wait(1).is_settled
        directory.store()
        directory.write(f"{trial}/result", b"{}")


def test_a_file_of_only_the_first_save_is_not_expected_forever(
    directory: ObservedDirectory,
) -> None:
    directory.write("step-0/graph", b"{}")
    directory.write("step-0/model", weights(0))
    directory.wait(30)
    directory.store()
    for step in range(1, 3):
        directory.write(f"step-{step}/model", weights(step))
        shutil.rmtree(directory.root / f"step-{step - 1}")
        directory.wait(30)
    assert directory.kill().is_settled


@pytest.mark.parametrize("name", ["shard-{}.tar", "rows_epoch_{}.csv"])
def test_a_program_that_always_has_a_shard_open_is_saved(
    directory: ObservedDirectory, name: str
) -> None:
    for step in range(14):
        data = ROWS if name.endswith(".csv") else weights(step)
        is_full = step % 5 == 4
        directory.write(name.format(step // 5), data, close=is_full)
        directory.write("position", b"%d" % step)
        if not is_full:
            directory.wait(10)
            directory.store()
    marks = directory.kill()
    assert marks.state is not SaveState.INCOMPLETE
    assert not marks.unfinished


def test_many_results_in_a_row_are_not_one_first_save(directory: ObservedDirectory) -> None:
    for name in "abcdefghijklmnopqrstuvwxyz":
        directory.write(name, weights(0), close=name != "z")
        directory.wait(1)
    assert directory.kill().unfinished == {"z"}


def test_a_state_that_varies_in_size_may_get_shorter(directory: ObservedDirectory) -> None:
    for loss in (b"0.51", b"0.5", b"0.41", b"0.4"):
        directory.wait(0.2)
        directory.store()
        directory.write("state.json", b'{"loss": %s}' % loss)
    assert directory.kill().is_settled


def test_a_log_that_starts_again_does_not_stop_snapshots(directory: ObservedDirectory) -> None:
    directory.write("log", ROWS)
    directory.wait(5)
    directory.store()
    for step in range(3):
        directory.write("log", b"line\n", close=False)
        directory.write("position", b"%d" % step)
        directory.wait(60)
    assert directory.kill().is_settled


@pytest.mark.parametrize(
    ("first", "second", "state"),
    [
        ("model/step_{}.pt", "optimizer/step_{}.pt", SaveState.COMPLETE),
        ("model_{}.pt", "optimizer.pt", SaveState.COMPLETE),
        ("optimizer.pt", "model_{}.pt", SaveState.INCOMPLETE),
    ],
)
def test_a_save_may_mix_layouts(
    directory: ObservedDirectory, first: str, second: str, state: SaveState
) -> None:
    for step in range(3):
        directory.write(first.format(step), weights(step))
        directory.wait(1)
        directory.write(second.format(step), weights(step))
        assert directory.wait(30).is_settled
        directory.store()
    directory.write(first.format(3), weights(3))
    directory.wait(0.5)
    marks = directory.kill()
    assert marks.state is state
    assert marks.unfinished == {first.format(3)}


@pytest.mark.parametrize("torn", ["", "tmpab", "checkpoint_3.pt"])
def test_an_old_save_does_not_replace_a_deleted_newer_one(
    directory: ObservedDirectory, torn: str
) -> None:
    for step in (1, 2):
        directory.write(f"checkpoint_{step}.pt", weights(step))
        directory.wait(30)
    directory.store()
    (directory.root / "checkpoint_2.pt").unlink()
    if torn:
        directory.write(torn, b"\0", close=False)
    directory.wait(0.2)
    assert directory.kill().state is SaveState.INCOMPLETE


def test_a_program_may_delete_a_save_that_is_not_its_best(directory: ObservedDirectory) -> None:
    for step in range(1, 5):
        directory.write(f"checkpoint_{step}.pt", weights(step))
        directory.write("last.pt", weights(step))
        directory.wait(0.2)
        directory.store()
        if step > 1:
            (directory.root / f"checkpoint_{step}.pt").unlink()
        assert directory.wait(30).is_settled


@pytest.mark.parametrize(("seconds", "is_settled"), [(30, False), (300, True)])
def test_a_kill_soon_after_the_first_file_is_reported(
    directory: ObservedDirectory, seconds: int, is_settled: bool
) -> None:
    directory.write("model", weights(0))
    assert directory.wait(seconds).is_settled
    marks = directory.kill()
    assert marks.is_settled == is_settled
    assert not marks.unfinished


def test_a_file_that_no_scan_saw_closed_is_doubtful(directory: ObservedDirectory) -> None:
    directory.write("model", weights(0))
    directory.wait(30)
    directory.store()
    directory.write("model", weights(1), close=False)
    marks = directory.kill()
    assert marks.state is SaveState.DOUBTFUL
    assert "'model'" in marks.reason


def test_a_result_of_parallel_writers_is_not_taken_for_a_log(directory: ObservedDirectory) -> None:
    directory.write("events.log", ROWS, close=False)
    for name in ("cat", "dog", "fox"):
        directory.write(f"{name}.mp4", weights(0), close=name != "dog")
        directory.wait(200)
    for marks in (directory.wait(1), directory.kill()):
        assert marks.state is SaveState.DOUBTFUL
        assert marks.reason == "'dog.mp4' may be incomplete"


@pytest.mark.parametrize("deleted", [[12], range(1, 13)])
def test_a_file_that_is_not_yet_renamed_does_not_replace_a_deleted_save(
    directory: ObservedDirectory, deleted: Sequence[int]
) -> None:
    for step in range(1, 13):
        directory.write(f"checkpoint_{step}.pt", weights(step))
        directory.wait(30)
        directory.store()
        if step in deleted:
            (directory.root / f"checkpoint_{step}.pt").unlink()
    directory.write("tmpab", weights(13))
    assert directory.wait(5).state is SaveState.INCOMPLETE
    assert directory.wait(200).is_settled, "it was the final model"


def test_a_file_that_is_not_yet_renamed_is_doubtful_without_a_snapshot(
    directory: ObservedDirectory,
) -> None:
    for step in (1, 2):
        directory.write(f"checkpoint_{step}.pt", weights(step))
        directory.wait(30)
    (directory.root / "checkpoint_2.pt").unlink()
    directory.write("tmpab", weights(3))
    assert directory.wait(5).state is SaveState.DOUBTFUL


@pytest.mark.parametrize("name", ["model", "step-{}/model"])
def test_a_closed_file_that_is_much_smaller_than_usual_is_doubtful(
    directory: ObservedDirectory, name: str
) -> None:
    for step in (1, 2):
        directory.write(name.format(step), weights(step))
        directory.wait(30)
        directory.store()
    directory.write(name.format(3), weights(3)[:20_000])
    directory.wait(1)
    marks = directory.wait(300)
    assert marks.state is SaveState.DOUBTFUL
    assert name.format(3) in marks.reason
    directory.write(name.format(4), weights(4)[:20_000])
    assert directory.wait(30).is_settled, "the model was pruned"


def test_an_open_result_of_the_first_parallel_writers_is_doubtful(
    directory: ObservedDirectory,
) -> None:
    for name in ("cat", "dog"):
        directory.write(f"{name}.mp4", weights(0), close=name != "cat")
        directory.wait(200)
    assert directory.kill().reason == "'cat.mp4' may be incomplete"


@pytest.mark.parametrize("new", ["", "tmpab/model", "step-3/model"])
def test_a_deleted_directory_is_not_replaced_by_a_part_of_the_next(
    directory: ObservedDirectory, new: str
) -> None:
    for step in (1, 2):
        for name in ("model", "optimizer"):
            directory.write(f"step-{step}/{name}", weights(step))
        directory.wait(30)
        directory.store()
        shutil.rmtree(directory.root / f"step-{step}")
    if new:
        directory.write(new, weights(3))
    directory.wait(5)
    assert directory.kill().state is SaveState.INCOMPLETE
