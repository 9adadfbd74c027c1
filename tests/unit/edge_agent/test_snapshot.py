"""Which files of a checkpoint directory are restored. Every decision is made at NOW.

test_write_patterns.py covers whole programs.
"""

import math

import pytest

from edge_agent.domain.file_history import Content, ObservedFile
from edge_agent.domain.frameworks import missing_last_ckpt
from edge_agent.domain.snapshot import (
    MAX_PAUSE_MS,
    DirectoryState,
    RunEnding,
    SnapshotMarks,
    SnapshotPolicy,
)
from intertie.base.values import changed
from intertie.model.spec import FileRef
from intertie.model.task import SaveState

FIRST, OLD, RECENT, NOW = 10, 1_000, 9_900, 10_000
TERMINATED = RunEnding(at_ms=NOW + 500, code=None, signal=15, stopped_ms=NOW)
EARLIER = "the earlier snapshot"


def file(
    path: str, at_ms: int, intact: bool | None = None, open_until: float = 0, size: int = 100
) -> ObservedFile:
    entry = FileRef(path=path, size=size)
    new = ObservedFile(entry=entry, changed_ms=at_ms, first_ms=at_ms, seen_ms=at_ms + 150)
    return changed(new, intact=intact, opened_ms=at_ms if open_until else 0, closed_ms=open_until)


def again(new: ObservedFile) -> ObservedFile:
    return changed(new, versions=2, first_ms=FIRST, earlier_ms=(FIRST,), earlier_size=100)


def link(path: str, target: str) -> ObservedFile:
    return again(ObservedFile(entry=FileRef(path=path, symlink=target), changed_ms=RECENT + 1))


def marks(
    files: list[ObservedFile],
    end: RunEnding | None = None,
    *,
    in_gang: bool = False,
    at_ms: int = NOW,
) -> SnapshotMarks:
    """The stored snapshot has the files that were first written around FIRST."""
    stored = [each for each in files if 0 < each.first_ms <= FIRST + 1]
    policy = SnapshotPolicy(settle_ms=2_000, stored=stored, in_gang=in_gang)
    directory = DirectoryState(at_ms=at_ms, files=files)
    return policy.while_running(directory) if end is None else policy.after_exit(directory, end)


def restored(files: list[ObservedFile], result: SnapshotMarks) -> str:
    """Return the paths, followed by `?` if the snapshot is doubtful."""
    assert result.is_settled != bool(result.reason)
    if result.state is SaveState.INCOMPLETE:
        return EARLIER
    paths = " ".join(each.path for each in files if each.path not in result.unfinished)
    return paths + "?" * (result.state is SaveState.DOUBTFUL)


STEP = [file("step1/a", FIRST), file("step1/b", FIRST)]
LOG = changed(file("log", NOW, open_until=math.inf), content=Content.LINES)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ([file("a", OLD), file("b", OLD)], "a b"),
        ([file("a", RECENT, True), file("b", OLD, True)], "a b?"),
        ([again(file("a", RECENT, True)), file("b", FIRST + 1, True)], EARLIER),
        ([again(file("last", RECENT, True)), file("best", FIRST + 1, True)], "last best"),
        ([file("hparams", 1), again(file("last.ckpt", RECENT, True))], "hparams last.ckpt"),
        ([file("a", OLD, False)], ""),
        ([file("a", OLD, open_until=math.inf)], ""),
        ([file("a", OLD, open_until=RECENT)], "a?"),
        ([again(file("a", OLD, open_until=math.inf))], EARLIER),
        ([file("a", OLD), file("a.tmp", NOW, open_until=math.inf)], "a"),
        ([file("config", FIRST), file("a", RECENT), file("b", NOW, False)], "config"),
        ([file("a", OLD), LOG], "a log"),
        ([*STEP, file("step2/a", OLD)], "step1/a step1/b"),
        ([file("step1/a", OLD), file("step2/a", RECENT)], "step1/a step2/a"),
        ([*STEP, link("latest", "step1")], "step1/a step1/b latest"),
        ([*STEP, file("step2/a", RECENT), link("latest", "step2")], EARLIER),
        ([file("w.1-0.7", 1), file("w.2-0.4", 2), file("w.3-0.4", OLD, False)], "w.1-0.7 w.2-0.4"),
        ([file("m-1-of-3", OLD), file("m-2-of-3", RECENT)], "m-1-of-3 m-2-of-3?"),
    ],
)
def test_a_running_task(files: list[ObservedFile], expected: str) -> None:
    assert restored(files, marks(files)) == expected


@pytest.mark.parametrize(
    ("observed", "end", "is_restored"),
    [
        (file("a", RECENT, size=50), RunEnding(at_ms=NOW, code=0), True),
        (file("a", RECENT), RunEnding(at_ms=NOW, code=1), True),
        (file("a", RECENT, False), RunEnding(at_ms=NOW, code=1), False),
        (file("a", RECENT, size=99), RunEnding(at_ms=NOW, code=137), False),
        (file("a", RECENT, size=8192), TERMINATED, False),
        (file("a", RECENT), TERMINATED, True),
        (file("a", OLD, size=50), TERMINATED, True),
        (file("a", OLD, open_until=NOW + 1), TERMINATED, False),
        (file("a", OLD, open_until=NOW + 1), changed(TERMINATED, code=0, signal=0), False),
        (file("a", NOW + 400, size=50), TERMINATED, True),
        (file("a", NOW + 400, size=50), changed(TERMINATED, forced=True), False),
        (file("a", NOW + 400), changed(TERMINATED, at_ms=NOW + 9_000, forced=True), True),
    ],
)
def test_an_ended_task(observed: ObservedFile, end: RunEnding, is_restored: bool) -> None:
    files = [again(observed)]
    assert restored(files, marks(files, end)) == ("a" if is_restored else EARLIER)


def test_a_stored_configuration_does_not_outrank_a_doubtful_first_save() -> None:
    files = [file("config", FIRST), file("a", RECENT)]
    assert restored(files, marks(files, TERMINATED)) == "config a?"


def test_a_long_pause_ends_the_wait_for_a_usual_file_but_not_for_a_torn_one() -> None:
    for files, expected in (
        ([again(file("a", OLD)), file("b", FIRST + 1)], "a b?"),
        ([again(file("a", OLD, open_until=math.inf, size=50))], EARLIER),
    ):
        assert restored(files, marks(files, at_ms=NOW + MAX_PAUSE_MS)) == expected


def test_a_save_that_was_deleted_before_the_next_one_is_not_replaced() -> None:
    policy = SnapshotPolicy(settle_ms=2_000, stored=STEP)
    directory = DirectoryState(at_ms=NOW, files=[LOG], deleted=STEP, deleted_ms=OLD)
    assert policy.after_exit(directory, TERMINATED).state is SaveState.INCOMPLETE


def test_a_file_that_is_deleted_after_a_save_is_not_missed() -> None:
    old = file("old", 1)
    policy = SnapshotPolicy(settle_ms=2_000, stored=[old, file("a", FIRST)])
    directory = DirectoryState(
        at_ms=NOW, files=[again(file("a", OLD))], deleted=[old], deleted_ms=OLD + 200
    )
    assert policy.after_exit(directory, TERMINATED).is_settled


def test_gang_rank_does_not_omit_partial_step() -> None:
    files = [*STEP, file("step2/a", RECENT)]
    assert restored(files, marks(files, TERMINATED, in_gang=True)) == EARLIER


SAVES = {
    "trainer": (
        *("config.json", "model-00001-of-00002.safetensors", "training_args.bin", "optimizer.pt"),
        *("scheduler.pt", "rng_state.pth", "trainer_state.json"),
    ),
    "dcp": ("__0_0.distcp", "__1_0.distcp", ".metadata"),
}


@pytest.mark.parametrize("in_gang", [False, True])
@pytest.mark.parametrize("framework", SAVES)
def test_no_pause_within_a_first_save_makes_it_complete(framework: str, in_gang: bool) -> None:
    files = [file(f"checkpoint-5/{name}", OLD + n) for n, name in enumerate(SAVES[framework])]
    for count in range(1, len(files)):
        for end in (None, TERMINATED, RunEnding(at_ms=NOW, code=1)):
            assert len(marks(files[:count], end, in_gang=in_gang).unfinished) == count
    assert marks(files, in_gang=in_gang).is_settled


@pytest.mark.parametrize(
    ("files", "is_saved"),
    [
        ([file(".metadata", 0), file("__0_0.distcp", OLD)], False),
        ([file("node/__1_0.distcp", OLD)], True),
        ([file("a/__0_0.distcp", 1), file("b/__0_0.distcp", 2), file("b/.metadata", 3)], True),
        ([file("checkpoint-1/config.json", 1), file("checkpoint-1/model.safetensors", 2)], True),
        ([file("checkpoint-1/config.json", 1), file("checkpoint-1/state/weights", 2)], True),
        ([file(f"checkpoint-{n}/training_args.bin", n) for n in (1, 2)], True),
    ],
)
def test_only_a_save_in_progress_is_waited_for(files: list[ObservedFile], is_saved: bool) -> None:
    assert marks(files).is_settled == is_saved


@pytest.mark.parametrize(
    ("tree", "source", "added"),
    [
        ("d/b.ckpt d/a.ckpt", "d/a.ckpt", "d/last.ckpt"),
        ("last-v1.ckpt best.ckpt", "last-v1.ckpt", "last.ckpt"),
        ("a.ckpt last.ckpt>deleted.ckpt", "a.ckpt", "last.ckpt"),
        ("a.ckpt/meta.pt a.ckpt/shard", "a.ckpt", "last.ckpt/meta.pt last.ckpt/shard"),
        ("a.ckpt last.ckpt>a.ckpt", "", ""),
        ("last.ckpt a.ckpt", "", ""),
        ("other.ckpt", "", ""),
    ],
)
def test_a_missing_last_ckpt_is_the_newest_checkpoint(tree: str, source: str, added: str) -> None:
    words = enumerate(word.partition(">") for word in tree.split())
    files = [FileRef(path=path, symlink=target, mtime_ns=n) for n, (path, _, target) in words]
    found, copies = missing_last_ckpt(files, lambda entry: entry.path != "other.ckpt")
    assert (found, [entry.path for entry in copies]) == (source, added.split())


@pytest.mark.parametrize(
    ("size", "second", "expected"),
    [
        (100, again(file("b", RECENT + 1)), "a b"),
        (120, again(file("b", RECENT + 1)), "a b"),
        (50, again(file("b", RECENT + 1)), EARLIER),
        (100, again(file("b", RECENT - 1)), EARLIER),
        (100, changed(again(file("b", RECENT + 1)), seen_ms=RECENT + 2), EARLIER),
        (100, changed(again(file("b", RECENT + 1)), versions=9, earlier_ms=(FIRST, OLD)), EARLIER),
    ],
    ids=["same-size", "grown", "short", "not-followed", "seen-open-afterwards", "status-file"],
)
def test_a_save_ends_between_the_last_scan_and_the_kill(
    size: int, second: ObservedFile, expected: str
) -> None:
    first = changed(again(file("a", RECENT, open_until=NOW + 50, size=size)), is_edited=True)
    files = [first, second]
    assert restored(files, marks(files, RunEnding(at_ms=NOW, code=None, signal=9))) == expected


@pytest.mark.parametrize(
    ("sizes", "last_size", "is_torn"),
    [
        ((100, 200, 300), 200, True),
        ((100, 200, 300), 400, False),
        ((100, 101, 102), 101, False),
        ((200, 100, 300), 200, False),
    ],
)
def test_a_save_that_keeps_growing_is_compared_with_the_one_before(
    sizes: tuple[int, ...], last_size: int, is_torn: bool
) -> None:
    files = [file(f"model_{n}", OLD * n, size=size) for n, size in enumerate(sizes, 1)]
    files.append(file("model_4", RECENT, size=last_size))
    result = marks(files, RunEnding(at_ms=NOW, code=None, signal=9))
    assert result.unfinished == ({"model_4"} if is_torn else set())


def test_a_temporary_directory_does_not_replace_a_deleted_save() -> None:
    old = [file("state/index", FIRST)]
    new = [file("state.orbax-checkpoint-tmp/index", RECENT, size=10)]
    policy = SnapshotPolicy(settle_ms=2_000, stored=old)
    directory = DirectoryState(at_ms=NOW, files=new, deleted=old, deleted_ms=OLD)
    assert policy.after_exit(directory, TERMINATED).state is SaveState.INCOMPLETE
