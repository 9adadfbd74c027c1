"""What `task show` says about an ended task, and the table and curves of a sweep."""

import csv
import json
import re
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.formats.text import format_time
from tests.support.cluster import RealCluster, User
from tests.support.sweeps import HOSTILE_NAME, commit_all, sweep_spec


def printed(cluster: RealCluster, *arguments: str | Path) -> str:
    result = cluster.cli(*arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


async def test_a_task_that_ran_out_of_memory_explains_itself(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    (tmp_path / "grow.py").write_text("import time; data = b'x' * (200 << 20); time.sleep(60)")
    commit = commit_all(tmp_path)
    fields = {
        "run": {"command": ["python3", "grow.py", "https://ann:pw@host/x"], "workdir": "."},
        "resources": {"cpu": 1, "memory": "64MiB"},
        "tolerance": {"max_attempts": 1},
    }
    task = await user.wait(await user.create(spec_from_dict(fields), base=tmp_path))
    shown = re.sub(" +", " ", printed(cluster, "task", "show", task.id))
    assert "command python3 grow.py https://***@host/x\n" in shown
    assert f"git commit {commit}\n" in shown
    assert "resources 1 CPU, 64.0MiB memory" in shown
    assert float(re.findall(r"peak memory ([0-9.]+)MiB of 64.0MiB", shown)[0]) > 60
    assert float(re.findall(r"mean cpu use ([0-9.]+) of 1", shown)[0]) > 0

    (tmp_path / "again.yaml").write_text(printed(cluster, "task", "show", task.id, "--spec"))
    name = printed(cluster, "submit", tmp_path / "again.yaml", "-o", "name").strip()
    user.names.append(name)
    again = await user.client.get_task(name)
    assert again.spec == task.spec

    at = format_time(again.created_ms, precise=True)
    assert printed(cluster, "task", "list", "--since", at, "-o", "name").split() == [name]
    earlier = printed(cluster, "task", "list", "--until", at, "-o", "name").split()
    assert earlier[0] == str(task.name)


async def test_a_sweep_is_one_table(cluster: RealCluster, user: User) -> None:
    array = await user.wait(await user.create(sweep_spec()))
    result = cluster.cli("task", "list", array.id, "--sort", "-loss", "-o", "csv")
    rows = list(csv.DictReader(result.stdout.splitlines()))
    assert [(row["LR"], row["loss"]) for row in rows] == [
        ("10", "10"),
        ("-2.5", "-2.5"),
        ("hostile", "nan"),
        ("broken", ""),
    ]
    assert rows[2][f"'{HOSTILE_NAME}"] == "1"
    assert (rows[2]["state"], rows[2]["metrics.state"]) == ("SUCCEEDED", "3")
    assert "index 2: metrics.json: left out names" in result.stderr
    assert "index 3: metrics.json is not valid JSON" in result.stderr
    assert "\x1b" not in result.stdout + result.stderr

    best = printed(cluster, "task", "list", array.id, "--sort=-loss", "--limit=1", "-o", "json")
    assert [each["parameters"] for each in json.loads(best)["tasks"]] == [{"LR": "10"}]
    files = printed(cluster, "task", "outputs", array.id, "--path", "metrics.json", "-o", "name")
    assert files.split() == [f"{index}/metrics.json" for index in range(4)]


@pytest.mark.heavy
async def test_cp_takes_the_ended_and_the_running_members(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = """mkdir runs; echo "$INTERTIE_ARRAY_INDEX" > runs/events; echo ready
    case $INTERTIE_ARRAY_INDEX in
        1) touch "$INTERTIE_OUTPUT_DIR/model" ;;  # Then only its last disk has the events.
        2) sleep 600 ;;
    esac"""
    array = await user.create(changed(user.spec(script), array=4, max_parallel=1))
    await user.wait_until(array, lambda t: bool(t.members and t.members.succeeded == 2), "two ends")
    running = [each async for each in user.client.list_members(array)][2]
    await user.wait_running(running)
    await user.wait_for_log(running, b"ready")
    for _ in range(2):
        result = cluster.cli("task", "cp", f"{array.id}:runs", tmp_path / "curves")
        assert result.returncode == 0, result.stderr
        assert "1 of 4 members have not started" in result.stderr
        for index in range(3):
            events = tmp_path / f"curves/{index}/runs/events"
            assert events.read_text() == f"{index}\n"
            events.write_text("outdated")
    result = cluster.cli("task", "cp", f"{array.id}:/intertie/out/model", tmp_path / "models")
    assert (result.returncode, result.stderr.count("not copied")) == (1, 2), result.stderr
    assert (tmp_path / "models/1/model").is_file()
