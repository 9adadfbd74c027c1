"""Work directories, outputs and logs arrive complete, or the user learns what is missing."""

import asyncio
import hashlib
import json
import random
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import DataItem, Gang, Resources
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.calls.upload import Progress
from tests.support.cluster import RealCluster, User
from tests.support.trees import describe, make_tree

OUT = 'cd "$INTERTIE_OUTPUT_DIR"; '
SMALL_DISK = Resources(cpu=100, memory=64 << 20, disk=20 << 20)


async def test_a_tree_makes_the_round_trip_without_declared_outputs(
    each_cluster: RealCluster, each_user: User, tmp_path: Path
) -> None:
    source, target = make_tree(tmp_path / "source"), tmp_path / "target"
    spec = each_user.spec(f'cp -a . "$INTERTIE_OUTPUT_DIR"; {OUT} mkfifo pipe')
    task = await each_user.create(changed(spec, run=changed(spec.run, workdir=".")), base=source)
    ended = await each_user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    assert "'pipe' is a named pipe" in ended.message
    await each_user.client.download_outputs(str(task.name), target)
    assert describe(target) == describe(source)

    (target / "zero").write_text("mine")
    download = ("task", "outputs", task.id, "--download", ".")
    assert "--force" in each_cluster.cli(*download, cwd=target).stderr
    assert (target / "zero").read_text() == "mine"
    assert each_cluster.cli(*download, "--force", cwd=target).returncode == 0
    assert describe(target) == describe(source)


async def test_globs_select_the_outputs_of_a_failed_task(each_user: User, tmp_path: Path) -> None:
    script = "mkdir -p d/e; echo 9 | tee a.pt d/b.pt d/e/c.json 'x[1]'; ln -s $PWD/d/b.pt last"
    task = await each_user.submit(
        f"{OUT}{script}; exit 1", outputs=["*.pt", "**/*.json", "x[1]", "last"]
    )
    await each_user.wait(task)
    paths = await each_user.client.download_outputs(str(task.name), tmp_path)
    assert paths == [tmp_path / name for name in ("a.pt", "d/e/c.json", "last", "x[1]")]
    assert {path.read_text() for path in paths} == {"9\n"}


async def _results(user: User, work: Path, script: str, **fields: Any) -> tuple[Task, set[str]]:
    """Run a script in a work directory with two inputs. Return the task and its outputs."""
    (work / "base.pt").write_text("input")
    (work / "notes.txt").write_text("input")
    spec = user.spec(script, **fields)
    spec = changed(spec, run=changed(spec.run, workdir="."), resources=SMALL_DISK)
    task = await user.wait(await user.create(spec, base=work))
    return task, {output.path async for output in user.client.list_outputs(str(task.name))}


async def test_declared_outputs_are_found_in_the_work_directory(user: User, tmp_path: Path) -> None:
    script = (
        "mkdir out .cache steps; echo w | tee out/model out/.metadata a.pt .cache/b.pt steps/9 x;"
        f"ln -s steps/9 last; {OUT} echo first | tee a.pt c.pt"
    )
    task, paths = await _results(user, tmp_path, script, outputs=["out", "**/*.pt", "last"])
    assert task.state is TaskState.SUCCEEDED, task.message
    assert paths == {"out/model", "out/.metadata", "a.pt", "c.pt", "last"}
    await user.client.download_outputs(str(task.name), tmp_path / "got")
    assert [(tmp_path / "got" / name).read_text() for name in ("a.pt", "last")] == [
        "first\n",
        "w\n",
    ]


async def test_new_files_of_a_failed_gang_are_kept_without_outputs(
    user: User, tmp_path: Path
) -> None:
    script = (
        "[ $INTERTIE_NODE_RANK = 1 ] || exit 0; mkdir out __pycache__;"
        "echo w | tee -a out/model.pt notes.txt .netrc __pycache__/a.pyc; exit 1"
    )
    _, paths = await _results(user, tmp_path, script, gang=Gang(nodes=2))
    assert paths == {"out/model.pt", "notes.txt"}


async def test_other_files_stay_on_the_last_disk_without_a_warning(
    user: User, tmp_path: Path
) -> None:
    task, paths = await _results(
        user, tmp_path, f"touch model.pt; {OUT} touch report", outputs=["report"]
    )
    assert (task.state, task.message, paths) == (TaskState.SUCCEEDED, "", {"report"})
    disk = await user.client.get_checkpoint(str(task.name))
    assert "work/model.pt" in {file.path for file in disk.files}


async def test_a_file_that_is_only_a_secret_is_not_kept(user: User) -> None:
    await user.client.set_secret("RESULTS_TOKEN", "hunter2hunter2")
    spec = user.spec("echo $RESULTS_TOKEN > key; echo w > model.pt")
    task = await user.create(changed(spec, run=changed(spec.run, secrets=("RESULTS_TOKEN",))))
    ended = await user.wait(task)
    await user.client.delete_secret("RESULTS_TOKEN")  # Other tests share the project.
    assert ended.state is TaskState.SUCCEEDED
    assert [each.path async for each in user.client.list_outputs(str(task.name))] == ["model.pt"]


async def test_every_rank_keeps_its_outputs_however_many(user: User, tmp_path: Path) -> None:
    script = (
        "echo $INTERTIE_NODE_RANK > rank; echo x > same; mkdir many; [ $INTERTIE_NODE_RANK = 0 ] ||"
        " for i in $(seq 1200); do echo $((i % 1000)) > many/$i; done"
    )
    task = await user.submit(OUT + script, gang=Gang(nodes=2))
    await user.wait(task)
    paths = await user.client.download_outputs(str(task.name), tmp_path)
    expected = {f"many/{i}": f"{i % 1000}\n" for i in range(1, 1201)}
    expected |= {"rank": "0\n", "rank-1/rank": "1\n", "same": "x\n"}
    assert {str(path.relative_to(tmp_path)): path.read_text() for path in paths} == expected


async def test_a_gang_fails_only_for_an_output_that_no_rank_wrote(user: User) -> None:
    script = OUT + "touch $INTERTIE_NODE_RANK"
    task = await user.submit(script, gang=Gang(nodes=2), outputs=["0", "1", "2"])
    ended = await user.wait(task)
    assert ended.state is TaskState.FAILED
    assert "the output 2 was not written" in ended.message


async def test_a_failure_shows_the_stderr_of_the_rank_that_failed(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = "[ $INTERTIE_NODE_RANK = 1 ] || exit 0; printf '%09000d\\n' 7; seq 99 >&2; exit 3"
    spec = {"run": {"command": ["sh", "-c", script]}, "gang": {"nodes": 2}}
    (tmp_path / "task.yaml").write_text(json.dumps(spec))
    submitted = cluster.cli("submit", tmp_path / "task.yaml", "--wait", "-o", "name")
    assert submitted.returncode == 10
    assert "--rank 1):\n" + "".join(f"  {i}\n" for i in range(80, 100)) in submitted.stderr
    read = ("task", "logs", submitted.stdout.strip())
    assert cluster.cli(*read, "--rank=1", "--tail=1", "--stdout").stdout == f"{7:09000d}\n"
    assert cluster.cli(*read, "--rank=1", "--tail=1", "--stderr").stdout == "99\n"
    *_, last_line, hint = cluster.cli(*read).stderr.splitlines()
    assert last_line == "rank 1 | 99"
    command = hint.removeprefix("rank 1 failed first: intertie ").split()
    assert cluster.cli(*command).stderr.endswith("\n98\n99\n")


async def test_many_small_files_travel_in_bundles_on_every_hop(user: User, tmp_path: Path) -> None:
    for i in range(500):
        path = tmp_path / "work" / f"d{i % 7}" / f"f{i}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x" * (i % 300))
    (tmp_path / "work" / "large").write_bytes(bytes(300_000))
    (tmp_path / "work" / "link").symlink_to("d1/f1")
    script = 'cp -a . "$INTERTIE_CHECKPOINT_DIR"; cp -a . "$INTERTIE_OUTPUT_DIR"'
    spec = user.spec(script)
    spec = changed(spec, run=changed(spec.run, workdir="work"))
    first = await user.wait(await user.create(spec, base=tmp_path))
    assert first.state is TaskState.SUCCEEDED, first.message
    assert first.spec is not None
    assert len(first.spec.run.files) < 10
    script = 'cp -a "$INTERTIE_CHECKPOINT_DIR"/. "$INTERTIE_OUTPUT_DIR"'
    second = await user.wait(await user.submit(script, resume_from=first.id))
    checkpoint = await user.client.get_checkpoint(str(first.name))
    await user.client.download_checkpoint(checkpoint, tmp_path / "checkpoint")
    await user.client.download_outputs(str(second.name), tmp_path / "outputs")
    for name in ("work", "outputs"):
        (tmp_path / "checkpoint" / name).rename(tmp_path / f"saved-{name}")
    (tmp_path / "outputs" / "_checkpoint").rename(tmp_path / "kept")
    for copy in ("checkpoint", "saved-work", "saved-outputs", "outputs", "kept"):
        diff = ["diff", "-r", "--no-dereference", "work", copy]
        await asyncio.to_thread(subprocess.run, diff, cwd=tmp_path, check=True)


@pytest.mark.heavy
async def test_large_files_travel_in_chunks_on_every_hop(user: User, tmp_path: Path) -> None:
    content = random.Random(1).randbytes(2 * CHUNK_BYTES + 5)
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "model").write_bytes(content)
    local = (DataItem(name="a", uri="file:work/model"), DataItem(name="b", uri="file:work"))
    script = 'cmp model data/a; cmp model data/b/model; cp model "$INTERTIE_CHECKPOINT_DIR"'
    spec = user.spec(script, data=local)
    spec = changed(spec, run=changed(spec.run, workdir="work"))
    first = await user.wait(await user.create(spec, base=tmp_path))
    script = 'cd "$INTERTIE_CHECKPOINT_DIR"; printf x >> model; cp model "$INTERTIE_OUTPUT_DIR"'
    script += f"; {OUT} ln model link; seq 500 | xargs touch"  # The small files need a bundle.
    second = await user.wait(await user.submit(script, resume_from=first.id))
    assert second.state is TaskState.SUCCEEDED, second.message
    after = await user.client.get_checkpoint(str(second.name))
    for _ in range(2):  # The second download finds that the file is already there.
        await user.client.download_checkpoint(after, tmp_path / "checkpoint")
    await user.client.download_outputs(str(second.name), tmp_path / "outputs")
    for copy in ("checkpoint", "outputs", "outputs/_checkpoint"):
        assert (tmp_path / copy / "model").read_bytes() == content + b"x"
    assert (tmp_path / "outputs" / "link").samefile(tmp_path / "outputs" / "model")
    assert len(list((tmp_path / "outputs").iterdir())) == 503
    data = (DataItem(name="in", uri=f"task:{second.id}/model", path="in"),)
    third = await user.wait(await user.submit("sha256sum < in", data=data))
    assert hashlib.sha256(content + b"x").hexdigest().encode() in await user.logs(third)


async def test_a_model_in_a_temporary_directory_is_named(user: User) -> None:
    script = 'cd "$TMPDIR"; mkdir out .cache; touch out/model.pt .cache/other.pt'
    task = await user.wait(await user.submit(script))
    assert "out/model.pt'" in task.message
    assert "other.pt" not in task.message


@pytest.mark.heavy
async def test_a_repeated_download_continues_within_a_file(user: User, tmp_path: Path) -> None:
    script = f'{OUT}head -c 20M /dev/urandom | tee "$INTERTIE_CHECKPOINT_DIR/a" a | sha256sum'
    spec = changed(user.spec(script), resources=changed(SMALL_DISK, disk=64 << 20))
    task = await user.wait(await user.create(spec))
    checkpoint = await user.client.get_checkpoint(str(task.name))
    downloads: dict[str, Callable[..., Awaitable[object]]] = {
        "outputs": partial(user.client.download_outputs, str(task.name)),
        "checkpoint": partial(user.client.download_checkpoint, checkpoint),
    }

    def interrupt(progress: Progress) -> None:
        if progress.done > CHUNK_BYTES:
            raise EOFError

    for (name, download), is_damaged in product(downloads.items(), (False, True)):
        target, reports = tmp_path / f"{name}-{is_damaged}", list[Progress]()
        with pytest.raises(EOFError):
            await download(target, on_progress=interrupt)
        [beginning] = filter(Path.is_file, target.rglob("*"))
        if is_damaged:
            beginning.write_bytes(b"rot")
        await download(target, on_progress=reports.append)
        assert (min(report.done for report in reports) > CHUNK_BYTES) != is_damaged
        assert reports[-1].done == reports[-1].total
        for file in filter(Path.is_file, target.rglob("*")):  # A checkpoint also has the outputs.
            assert file.name == "a"
            assert file.read_bytes() == (target / "a").read_bytes()
        digest = hashlib.sha256((target / "a").read_bytes()).hexdigest()
        assert digest.encode() in await user.logs(task)
