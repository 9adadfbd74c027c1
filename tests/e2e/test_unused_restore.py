"""A run that does not load its progress must not add to the results of an earlier one."""

from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.codes import HoldCode
from intertie.model.spec import CheckpointSpec, Gang
from intertie.model.states import TaskState
from tests.e2e.test_checkpoints import CD, OFTEN, cli, evict, start_framework
from tests.e2e.test_results import result, wait_until_held
from tests.support.cluster import RealCluster, User

IGNORES_SAVES = """
import transformers.trainer_utils
transformers.trainer_utils.get_last_checkpoint = lambda directory: None
"""
APPENDS = """
[ "${INTERTIE_NODE_RANK:-0}" = 0 ] || exit 0
for step in $(seq $((${start:-0} + 1)) 10); do
    echo $step >> "$INTERTIE_OUTPUT_DIR/rows"; echo $step > "$INTERTIE_CHECKPOINT_DIR/step"
    [ $INTERTIE_RUN$step != 15 ] || { echo ready; exec sleep 600; }
done
"""
LOADS = 'start=$(cat "$INTERTIE_CHECKPOINT_DIR/step" || true)\n'
TEN_ROWS = "".join(f"{row}\n" for row in range(1, 11)).encode()
READS_CACHE = "[ -e us-state.csv ] || seq 9 > us-state.csv; cat us-state.csv\n"
ONLY_APPENDS = """
for step in $(seq 10); do
    echo $step >> "$INTERTIE_OUTPUT_DIR/rows"
    [ $INTERTIE_RUN$step != 15 ] || { echo ready; exec sleep 600; }
done
"""
RANDOM_PARTS = """
for step in $(seq 10); do
    echo $step > "$INTERTIE_OUTPUT_DIR/$(cat /proc/sys/kernel/random/uuid).part"
    [ $INTERTIE_RUN$step != 15 ] || { echo ready; exec sleep 600; }
done
cd "$INTERTIE_OUTPUT_DIR"; sleep 0.1; sort -n *.part > rows
"""
INSERTS = """python3 -c '
import os, pathlib, sqlite3, time
database = sqlite3.connect("rows.db", isolation_level=None)
database.execute("CREATE TABLE IF NOT EXISTS rows (step)")
for step in range(10):
    database.execute("INSERT INTO rows VALUES (?)", [step])
    pathlib.Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "step").write_text(str(step))
    if (os.environ["INTERTIE_RUN"], step) == ("1", 6):
        print("ready", flush=True)
        time.sleep(600)
pathlib.Path("count").write_text(str(len(database.execute("SELECT * FROM rows").fetchall())))
'"""


@pytest.mark.parametrize(("loads", "nodes"), [(True, 1), (False, 1), (False, 2)])
async def test_a_program_that_appends_has_each_row_once(
    cluster: RealCluster, user: User, tmp_path: Path, loads: bool, nodes: int
) -> None:
    gang = Gang(nodes=nodes) if nodes > 1 else None
    task = await user.submit((LOADS if loads else "") + APPENDS, gang=gang)
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    ended = await user.wait(task)
    assert (ended.state, ended.message, ended.attempts) == (TaskState.SUCCEEDED, "", 1)
    assert (await result(user, task, tmp_path))["rows"] == TEN_ROWS
    assert len(ended.runs) == (2 if loads else 3)
    assert ("CHECKPOINT_ABANDONED" in await cli(cluster, "task", "events", task.id)) != loads


@pytest.mark.parametrize(
    ("script", "runs"),
    [
        (READS_CACHE + APPENDS, 3),
        (ONLY_APPENDS, 3),
        (RANDOM_PARTS, 3),
        (READS_CACHE + LOADS + APPENDS, 2),
    ],
    ids=["reads a cache", "never saves", "random names", "resumes"],
)
async def test_rows_are_not_repeated_whatever_else_a_program_reads(
    cluster: RealCluster, user: User, tmp_path: Path, script: str, runs: int
) -> None:
    task = await user.submit(script, checkpoint=CheckpointSpec())
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    ended = await user.wait(task)
    assert (await result(user, task, tmp_path))["rows"] == TEN_ROWS
    assert (ended.state, ended.attempts, len(ended.runs)) == (TaskState.SUCCEEDED, 1, runs)


async def test_a_program_that_ignores_its_save_and_inserts_rows_is_held(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    task = await user.submit(INSERTS)
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    held = await wait_until_held(user, task, HoldCode.RESTORE_INCOMPLETE)
    assert "'rows.db'" in held.message
    await cli(cluster, "task", "retry", task.id, "--from-start")
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert (await result(user, task, tmp_path))["count"] == b"10"


async def test_a_user_can_overrule_the_guess(cluster: RealCluster, user: User) -> None:
    task = await user.submit(APPENDS, checkpoint=CheckpointSpec(always_restore=True))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    ended = await user.wait(task)
    assert (ended.state, len(ended.runs)) == (TaskState.SUCCEEDED, 2)


async def test_a_task_fails_if_it_ignores_the_files_that_it_was_to_resume_from(user: User) -> None:
    spec = user.spec(CD + "echo 1 > step")
    first = await user.wait(await user.create(spec))
    second = await user.wait(await user.create(changed(spec, resume_from=first.id)))
    assert second.state is TaskState.FAILED
    assert "checkpoint.always_restore" in second.message


async def test_such_a_run_is_stopped_at_its_first_save(cluster: RealCluster, user: User) -> None:
    script = r"""
    printf 'PK\003\004PK\005\006' > new; mv new last.pt
    [ $INTERTIE_RUN = 3 ] || { echo ready; exec sleep 600; }
    """
    task = await user.submit(CD + script, checkpoint=OFTEN)
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    assert [run.resumed_step > 0 for run in ended.runs] == [False, True, False]
    assert "without reading any restored file" in ended.runs[1].message


@pytest.mark.heavy
@pytest.mark.timeout(600)
@pytest.mark.parametrize("resumes", [True, False])
async def test_the_stock_trainer(cluster: RealCluster, user: User, resumes: bool) -> None:
    task = await start_framework(user, "trainer", "" if resumes else IGNORES_SAVES)
    await user.wait_for_log(task, b"step=35 ", 240)
    await evict(cluster, task)
    ended = await user.wait(task, 240)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert (b"step=0 " in await user.logs(task)) != resumes
    assert (ended.runs[-1].resumed_step > 0) == resumes
