"""When a moment is quiet, and when a snapshot is torn."""

from typing import Any

import pytest

from edge_agent.domain.old_saves import old_saves_bytes
from edge_agent.domain.snapshot import ChangedFile, RunEnding, SnapshotPolicy
from edge_agent.domain.torn import SaveVerdict, TornSnapshots
from intertie.model.spec import FileRef
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch, Token

INCOMPLETE = "checkpoint-5/checkpoint-is-incomplete.txt"


class Program:
    """Each write is followed by a scan. `settle` is 2 s, and the interval 60 s."""

    def __init__(self, rank: int = 0, restored: CheckpointRef | None = None) -> None:
        self.now_ms = 1e6
        self.files: dict[str, ChangedFile] = {}
        self.policy = SnapshotPolicy(
            settle_ms=2_000, interval_ms=60_000, rank=rank, now_ms=self.now_ms
        )
        self.torn = TornSnapshots(self.policy, 60_000, restored)

    def snapshot(self) -> SaveVerdict:
        self.wait(3)
        verdict = self.torn.verdict()
        if not verdict.is_skipped:
            self.policy.on_captured()
            self.torn.on_stored(verdict, self.now_ms)
        return verdict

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
        (f"{INCOMPLETE} checkpoint-5/config.json", 0, True),
        (f"checkpoint-5/trainer_state.json {INCOMPLETE}", 0, True),
        (f"{INCOMPLETE} checkpoint-5/trainer_state.json", 0, False),
        (f"{INCOMPLETE} checkpoint-9/trainer_state.json", 0, False),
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


def restored(**fields: Any) -> CheckpointRef:
    token = Token(Epoch(1, 1), 1)
    return CheckpointRef(step=1, manifest="", size=1, token=token, committed_ms=1, **fields)


@pytest.mark.parametrize("has_save", [False, True])
def test_a_cut_save_is_skipped_only_for_a_whole_save_of_any_age(has_save: bool) -> None:
    program = Program()
    program.write("first", is_zip=has_save)
    program.snapshot()
    program.wait(86_400)
    program.write("last.pt", is_truncated=True)
    assert program.snapshot().is_skipped == has_save


@pytest.mark.parametrize(("earlier_ms", "skipped"), [(0, 3), (150_000, 1)])
def test_a_stream_of_archives_loses_at_most_three_intervals(earlier_ms: int, skipped: int) -> None:
    program = Program(restored=restored(going_back_ms=earlier_ms))
    for n in range(6):
        program.write(f"{n}.npz", 2, is_zip=True)
        program.write(f"{n + 1}.npz", is_zip=True, is_truncated=True)
        assert program.snapshot().is_skipped == (n < skipped)
        program.wait(60)


def test_an_abandoned_archive_does_not_hide_a_later_cut_save() -> None:
    program = Program()
    program.write("samples.zip", 2 << 20, is_truncated=True)
    assert program.snapshot().has_cut_save
    assert program.snapshot().has_cut_save
    program.write("last.pt", is_zip=True)
    assert not program.snapshot().has_cut_save
    program.write("last.pt", is_truncated=True)
    assert program.snapshot().is_skipped


def test_the_trial_of_a_torn_snapshot_ends_with_a_save() -> None:
    program = Program(restored=restored(is_torn=True))
    program.write("log")
    assert program.snapshot().is_on_trial
    program.write("last.pt", is_zip=True)
    assert not program.snapshot().is_on_trial


@pytest.mark.parametrize(
    ("paths", "old_files"),
    [
        ("checkpoint-50/model checkpoint-50/optimizer checkpoint-100/model", 2),
        (".intertie-work/epoch=1-step=5.ckpt .intertie-work/epoch=2-step=10.ckpt", 1),
        ("100/state 200/state 300/state", 2),
        ("a/step-1 b/step-2 last.pt", 0),
        ("model-1-of-2.safetensors model-2-of-2.safetensors rank0.pt rank1.pt", 0),
        (".intertie-outputs/1.png .intertie-outputs/2.png", 0),
    ],
)
def test_old_saves_are_told_from_shards_and_results(paths: str, old_files: int) -> None:
    assert old_saves_bytes(FileRef(path=path, size=1) for path in paths.split()) == old_files
