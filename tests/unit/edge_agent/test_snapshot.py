"""Which states of a checkpoint directory are saved. Every decision is made at NOW."""

import math

import pytest

from edge_agent.domain.frameworks import missing_last_ckpt
from edge_agent.domain.snapshot import FileSelection, ObservedFile, RunEnding, SnapshotPolicy
from intertie.base.values import changed
from intertie.model.spec import FileRef

OLD, RECENT, NOW = 1_000, 9_900, 10_000
POLICY = SnapshotPolicy(settle_ms=2_000, has_good=True)
TERMINATED = RunEnding(at_ms=NOW + 500, code=None, signal=15, stopped_ms=NOW)


def file(path: str, at_ms: int, intact: bool | None = None, open_until: float = 0) -> ObservedFile:
    entry = FileRef(path=path, size=100)
    return ObservedFile(entry=entry, changed_ms=at_ms, intact=intact, closed_ms=open_until)


def link(path: str, target: str) -> ObservedFile:
    return ObservedFile(entry=FileRef(path=path, symlink=target), changed_ms=RECENT)


def paths(selection: FileSelection) -> str:
    return " ".join(f.entry.path for f in selection.files or ())


STEP = [file("step1/a", OLD), file("step1/b", OLD)]


@pytest.mark.parametrize(
    ("files", "saved"),
    [
        ([file("a", OLD), file("b", OLD)], "a b"),
        ([file("a", RECENT, True), file("b", OLD, True)], ""),
        ([file("a", RECENT, True)], "a"),
        ([file("hparams", OLD), file("last.ckpt", RECENT, True)], "hparams last.ckpt"),
        ([file("a", OLD, False)], ""),
        ([file("a", OLD, open_until=math.inf)], ""),
        ([file("a", OLD, open_until=RECENT)], ""),
        ([file("a", OLD), file("a.tmp", NOW, open_until=math.inf)], "a"),
        ([file("a", OLD), file("x.tfevents", NOW, open_until=math.inf)], "a x.tfevents"),
        ([*STEP, file("step2/a", OLD)], "step1/a step1/b"),
        ([file("step1/a", OLD), file("step2/a", RECENT)], "step1/a step2/a"),
        ([file("e.ckpt", RECENT, True), link("last.ckpt", "e.ckpt")], "e.ckpt last.ckpt"),
        ([file("epoch=0.ckpt", RECENT, True)], ""),
        ([file("epoch=0.ckpt", OLD, True)], "epoch=0.ckpt"),
        (
            [file("epoch=0.ckpt", RECENT, True), file("last.ckpt", RECENT, True)],
            "epoch=0.ckpt last.ckpt",
        ),
        ([*STEP, link("latest", "step1")], "step1/a step1/b latest"),
        ([*STEP, file("step2/a", RECENT), link("latest", "step2")], ""),
    ],
)
def test_running_task_saves_only_complete_files(files: list[ObservedFile], saved: str) -> None:
    assert paths(POLICY.while_running(files, NOW, 0)) == saved


@pytest.mark.parametrize(
    ("observed", "end", "is_saved"),
    [
        (file("a", RECENT), RunEnding(at_ms=NOW, code=0), True),
        (file("a", RECENT), RunEnding(at_ms=NOW, code=1), True),
        (file("a", RECENT, False), RunEnding(at_ms=NOW, code=1), False),
        (file("a", RECENT), RunEnding(at_ms=NOW, code=137), False),
        (file("a", OLD), TERMINATED, True),
        (file("a", RECENT), TERMINATED, False),
        (file("a", OLD, open_until=NOW + 1), TERMINATED, False),
        (file("a", OLD, open_until=NOW + 1), changed(TERMINATED, code=0, signal=0), False),
        (file("a", NOW + 400), TERMINATED, True),
        (file("a", NOW + 400), changed(TERMINATED, forced=True), False),
        (file("a", NOW + 400), changed(TERMINATED, at_ms=NOW + 9_000, forced=True), True),
    ],
)
def test_ended_task_saves_only_complete_files(
    observed: ObservedFile, end: RunEnding, is_saved: bool
) -> None:
    selection = POLICY.after_exit([observed], end, 0)
    assert bool(selection.files) == is_saved
    assert bool(selection.warning) != is_saved


def test_first_snapshot_is_provisional_if_unsettled() -> None:
    files = [file("a", RECENT), file("b", RECENT, open_until=NOW + 1)]
    selection = changed(POLICY, has_good=False).after_exit(files, TERMINATED, 0)
    assert (paths(selection), selection.provisional) == ("a", True)


def test_gang_rank_does_not_omit_partial_step() -> None:
    files = [*STEP, file("step2/a", RECENT)]
    assert changed(POLICY, in_gang=True).after_exit(files, TERMINATED, 0).files is None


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
    policy = changed(POLICY, has_good=False, in_gang=in_gang)
    files = [file(f"checkpoint-5/{name}", OLD + n) for n, name in enumerate(SAVES[framework])]
    for count in range(1, len(files)):
        assert SAVES[framework][-1] in policy.while_running(files[:count], NOW, 0).warning
        for end in (TERMINATED, RunEnding(at_ms=NOW, code=1)):
            assert not policy.after_exit(files[:count], end, 0).files
    assert policy.while_running(files, NOW, 0).files == tuple(files)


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
    assert POLICY.while_running(files, NOW, 0).files == (tuple(files) if is_saved else None)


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
