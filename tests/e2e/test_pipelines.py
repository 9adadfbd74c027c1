"""Arrays and pipelines through the `intertie` command."""

import json
from pathlib import Path

import pytest

from intertie.errors import CallerError, Exit
from intertie.model.spec import DataItem
from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User, last_run
from tests.support.waiting import eventually_sync

EXAMPLE = Path(__file__).parents[2] / "examples" / "pipeline"
SMALL = "resources: {cpu: 0.1, memory: 64MiB, disk: 16MiB}"


def write(directory: Path, *documents: str) -> Path:
    path = directory / "tasks.yaml"
    path.write_text("".join(f"{document}\n{SMALL}\n---\n" for document in documents))
    return path


@pytest.mark.heavy
def test_a_matrix_is_one_thing_to_follow_list_retry_and_download(
    cluster: RealCluster, tmp_path: Path
) -> None:
    # The member with LR=0.10 and SEED=2 fails in its first two runs, once with a retried code.
    script = (
        "echo $0 $SEED | tee $INTERTIE_OUTPUT_DIR/result; "
        "case $0/$SEED/$INTERTIE_RUN in 0.10/2/1) exit 75;; 0.10/2/2) echo oops >&2; exit 3;; esac"
    )
    file = write(
        tmp_path,
        "name: grid\nmatrix: {LR: [0.10, 1e-3], SEED: [1, 2]}\nmax_parallel: 3\n"
        "tolerance: {retry_on_exit_codes: [75]}\n"
        f"run: {{command: [sh, -c, '{script}', '${{LR}}']}}",
    )
    first = cluster.cli("submit", file, "--follow", "--propagate-exit-code")
    assert first.returncode == 3, first.stderr
    assert "grid[2] | 1e-3 1\n" in first.stdout
    assert "4 members: 3 succeeded, 1 failed" in first.stderr
    assert "grid[1] | oops" in first.stderr
    failed = cluster.cli("task", "list", "grid", "--state", "FAILED").stdout.splitlines()[1:]
    assert [line.split()[:3] for line in failed] == [["grid[1]", "0.10", "2"]]

    retried = cluster.cli("task", "retry", "grid", "--wait")
    assert retried.returncode == 0, retried.stderr
    assert "4 members: 4 succeeded" in retried.stdout
    assert cluster.cli("task", "logs", "grid[3]").stdout == "1e-3 2\n"
    assert cluster.cli("task", "logs", "grid").stdout.count("grid[") == 6, "grid[1] ran 3 times"
    cluster.cli("task", "outputs", "grid", "--download", tmp_path / "out")
    results = [(tmp_path / f"out/{i}/result").read_text() for i in range(4)]
    assert results == ["0.10 1\n", "0.10 2\n", "1e-3 1\n", "1e-3 2\n"]


def test_a_selector_cancels_a_huge_array_and_the_task_that_waits_for_it(
    cluster: RealCluster, tmp_path: Path
) -> None:
    common = "labels: {case: huge}\nrun: {command: ['true']}\nplacement: {only: [nowhere]}"
    file = write(
        tmp_path,
        f"name: after\ndepends_on: [huge]\n{common}",
        f"name: huge\narray: 1000000\n{common}",
    )
    request = ("submit", file, "-q", "--request-id", "01890000-0000-7000-8000-000000000001")
    submitted = cluster.cli(*request)
    assert len(submitted.stdout.split()) == 2, submitted.stderr
    assert cluster.cli(*request).stdout == submitted.stdout
    assert "waits for huge (1000000 members" in cluster.cli("task", "explain", "after").stdout

    cancelled = cluster.cli("task", "cancel", "-l", "case=huge", "--yes", "-o", "json")
    assert [task["state"] for task in json.loads(cancelled.stdout)["tasks"]] == [
        "TASK_STATE_CANCELLED"
    ] * 2
    assert cluster.cli("task", "wait", "huge[999999]").returncode == Exit.TASK_CANCELLED


def test_the_example_preprocesses_sweeps_and_evaluates(
    cluster: RealCluster, tmp_path: Path
) -> None:
    done = cluster.cli("submit", EXAMPLE / "pipeline.yaml", "--wait", "-q")
    assert done.returncode == 0, done.stderr + cluster.cli("task", "list").stdout
    cluster.cli("task", "outputs", done.stdout.split()[-1], "--download", tmp_path)
    report = json.loads((tmp_path / "report.json").read_bytes())
    assert (report["models"], report["best"]["order"]) == (6, 3)
    assert report["test_loss"] < 3, "guessing costs 4.75 bits per character"


async def test_a_missing_output_fails_the_task_and_lists_what_exists(user: User) -> None:
    producer = await user.submit("touch $INTERTIE_OUTPUT_DIR/empty", name="producer")
    missing, present = [
        await user.submit('test -f "$INTERTIE_DATA_D"', data=(DataItem(name="d", uri=uri),))
        for uri in (f"task:{producer.id}/model", f"task:{producer.id}/empty")
    ]
    failed = await user.wait(missing)
    assert failed.state is TaskState.FAILED
    assert "data[0]: producer has no output 'model'; it has: empty" in failed.message
    assert (await user.wait(present)).state is TaskState.SUCCEEDED


async def test_each_member_reads_its_own_part(user: User) -> None:
    # With this many files, the outputs are stored as a bundle.
    script = "cd $INTERTIE_OUTPUT_DIR; touch $(seq 500); echo a > part-4; echo b > part-9"
    producer = await user.submit(script)
    part = DataItem(name="d", uri=f"task:{producer.id}/part-${{INTERTIE_ARRAY_INDEX}}")
    array = await user.wait(await user.submit("cat data/d", indexes="4,9", data=(part,)))
    members = [member async for member in user.client.list_members(array)]
    assert [await user.logs(member) for member in members] == [b"a\n", b"b\n"]


async def test_an_output_that_the_region_no_longer_has_is_reported(
    cluster: RealCluster, user: User
) -> None:
    producer = await user.wait(
        await user.submit("echo expired > $INTERTIE_OUTPUT_DIR/x", name="old")
    )
    (output,) = last_run(producer).outputs
    for blob in list((cluster.layout.process("region") / "blobs").rglob(f"*{output.sha256[8:]}")):
        blob.unlink()
    task = await user.submit("true", data=(DataItem(name="d", uri=f"task:{producer.id}/x"),))
    assert "The outputs of old have expired or were deleted" in (await user.wait(task)).message


async def test_a_task_reads_the_members_that_had_succeeded_when_the_array_ended(user: User) -> None:
    script = "echo > $INTERTIE_OUTPUT_DIR/model; [ $INTERTIE_ARRAY_INDEX/$INTERTIE_RUN != 1/1 ]"
    sweep = await user.submit(script, array=3)
    data = (DataItem(name="x", uri=f"task:{sweep.id}/model"),)
    early = await user.submit("ls data/x", data=data, allow_failed_members=True)
    assert (await user.wait(early)).state is TaskState.SUCCEEDED
    with pytest.raises(CallerError, match="allow_failed_members"):
        await user.client.create_pipeline([user.spec("true", data=data)])

    # This task accepts the failed array now, but reads it only after the retry.
    gate = await user.submit("[ $INTERTIE_ARRAY_INDEX = 0 ] || sleep 600", array=2)
    delayed = await user.submit(
        "ls data/x", data=data, depends_on=(gate.id,), allow_failed_members=True
    )
    await user.client.retry_task(str(sweep.name))
    await user.wait(sweep)
    await user.wait_until(gate, lambda t: bool(t.members and t.members.succeeded), "one success")
    await user.client.cancel_task(str(gate.name), "enough")
    late = await user.submit("ls data/x", data=data)
    tasks = await user.wait_all([early, delayed, late], 60)
    assert [await user.logs(task) for task in tasks] == [b"0\n2\n", b"0\n2\n", b"0\n1\n2\n"]


@pytest.mark.heavy
def test_a_label_with_a_prefix_selects_tasks_and_groups_usage(
    cluster: RealCluster, tmp_path: Path
) -> None:
    key = "app.kubernetes.io/Part-of"
    file = write(tmp_path, "run: {command: [sleep, 1]}")
    name = cluster.cli("submit", file, "-q", "--wait", "--set", f"labels.{key}=shop").stdout
    assert name
    assert cluster.cli("task", "list", "-l", f"{key}=shop", "-o", "name").stdout == name
    usage = ("bill", "usage", "--by", f"label:{key}", "-o", "csv")
    eventually_sync(lambda: "shop" in cluster.cli(*usage).stdout, what="usage with the label")
