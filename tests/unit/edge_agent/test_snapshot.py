"""When a moment is quiet, and when a snapshot is torn."""

from typing import Any

import pytest

from edge_agent.domain.snapshot import ChangedFile, RunEnding, SnapshotPolicy
from intertie.model.spec import FileRef


class Program:
    """Each write is followed by a scan. `settle` is 2 s, and the interval 60 s."""

    def __init__(self, rank: int = 0) -> None:
        self.now_ms = 1e6
        self.files: dict[str, ChangedFile] = {}
        self.policy = SnapshotPolicy(
            settle_ms=2_000, interval_ms=60_000, rank=rank, now_ms=self.now_ms
        )

    def write(self, path: str, size: int = 1, **facts: Any) -> SnapshotPolicy:
        at_ns = int(self.now_ms * 1e6)
        entry = FileRef(path=path, size=size, mtime_ns=at_ns)
        self.files[path] = ChangedFile(entry=entry, inode=1, ctime_ns=at_ns, **facts)
        return self.wait(0.1)

    def wait(self, seconds: float) -> SnapshotPolicy:
        self.now_ms += seconds * 1000
        self.policy.on_scan(self.now_ms, dict(self.files))
        return self.policy


def test_appends_leave_a_moment_quiet_and_a_save_does_not() -> None:
    program = Program()
    program.write("log", is_open=True, is_text=True)
    program.wait(2)
    assert program.write("log", 2, is_open=True, is_text=True).is_quiet
    program.write("model.pkl", is_open=True)
    assert not program.wait(30).is_quiet
    assert not program.write("model.pkl", 1 << 20).is_quiet
    assert program.wait(2).is_quiet
    assert program.policy.write_ms == pytest.approx(30_100, abs=200)


@pytest.mark.parametrize(
    ("written", "rank", "is_torn"),
    [
        ("last.pt!", 1, True),
        ("last.pt last.pt.tmp!", 0, False),
        ("last.pt.part! last_tmp.pt! .tmpAb3x! last.pt.tmp.123! last.temp.pt!", 0, False),
        ("run_temp0.5.pt!", 0, True),
        ("temp_0.7.ckpt!", 0, True),
        ("part-0001.npz!", 0, True),
        ("model.part1.safetensors!", 0, True),
        ("model_1.pt optimizer_1.pt model_2.pt", 0, False),
        ("1/text 1/image 2/text", 0, False),
        ("checkpoint-5/training_args.bin", 0, True),
        ("checkpoint-5/rng_state_1.pth", 1, False),
        ("checkpoint-5/training_args.bin checkpoint-5/trainer_state.json", 0, False),
        ("dcp/__0_0.distcp dcp/.metadata", 0, False),
        ("dcp/__0_0.distcp dcp/.metadata dcp/__0_0.distcp", 0, True),
    ],
)
def test_only_hard_evidence_tears_a_snapshot(written: str, rank: int, is_torn: bool) -> None:
    program = Program(rank)
    for path in written.split():
        program.write(path.rstrip("!"), is_truncated=path.endswith("!"))
    assert bool(program.wait(3_600).unfinished) == is_torn


@pytest.mark.parametrize(
    ("written", "finished", "killed_after_s", "is_torn"),
    [
        ("checkpoint-4/model.safetensors", "checkpoint-2", 60, True),
        ("checkpoint-4/model.safetensors", "other/checkpoint-2", 60, False),
        ("checkpoint-4/model.safetensors", "", 1, True),
        ("checkpoint-4/scores.json", "checkpoint-4", 1, False),
        ("step-4/__1_0.distcp", "step-2", 1, True),
        ("step-4/samples.txt", "step-2", 60, False),
        ("step-4/model.safetensors", "", 1, False),
    ],
)
def test_an_early_stage_of_a_save_is_known_from_earlier_saves_or_from_a_kill(
    written: str, finished: str, killed_after_s: int, is_torn: bool
) -> None:
    program = Program()
    policy = program.write(written)
    end_ms = program.now_ms + 1000 * killed_after_s
    policy.on_end(RunEnding(at_ms=end_ms, code=None, signal=9))
    policy.on_scan(end_ms, program.files, finished.split())
    assert bool(policy.unfinished) == is_torn


@pytest.mark.parametrize("keeps_writing", [False, True])
def test_an_archive_stops_counting_when_the_program_goes_on_beside_it(keeps_writing: bool) -> None:
    program = Program()
    program.write("frames.zip", is_truncated=True, is_open=True)
    for seconds, is_torn in ((170, True), (20, False)):
        program.wait(seconds)
        if keeps_writing:
            program.write("frames.zip", seconds, is_truncated=True)
        assert bool(program.write("position").unfinished) == is_torn
    assert program.write("model.pt", is_truncated=True).unfinished == {"model.pt"}


def test_a_closed_archive_stops_counting_at_a_later_save_but_not_at_a_log_line() -> None:
    program = Program()
    program.write("log")
    program.write("samples.zip", is_truncated=True)
    program.wait(9)
    assert program.write("position").unfinished
    program.wait(2)
    assert program.write("log", 2).unfinished
    assert not program.write("position").unfinished
