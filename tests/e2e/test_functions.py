"""The main path of remote functions, on nodes that have neither Intertie nor cloudpickle."""

import asyncio
from pathlib import Path

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User
from tests.support.functions import SCRIPTS, run_script

FETCH = """
import collections, enum, sys, shapes
Pair, Color = collections.namedtuple("Pair", "square color"), enum.Enum("Color", "RED")
assert intertie.FunctionCall(sys.argv[1]).result() == Pair(shapes.Square(70), Color.RED)
"""


async def test_a_script_calls_functions_and_another_process_fetches_a_result(
    cluster: RealCluster, user: User
) -> None:
    out, err = await asyncio.to_thread(run_script, cluster, SCRIPTS / "tour.py")
    printed, spawned = out.splitlines()
    assert printed == r"imported on the worker only \x1b]52;c;evil\x07"
    assert "Segmentation fault" in err
    await asyncio.to_thread(run_script, cluster, FETCH, spawned)

    workers = [task async for task in user.client.list_tasks() if task.display_name == "work"]
    states = [task.state for task in await user.wait_all(workers, 60)]
    assert set(states) <= {TaskState.SUCCEEDED, TaskState.CANCELLED}
    assert 2 <= states.count(TaskState.SUCCEEDED) <= 3, "the spawned call, and one or two workers"


def test_a_call_sees_an_edit_of_a_local_input(cluster: RealCluster, tmp_path: Path) -> None:
    (tmp_path / "corpus").mkdir()
    source = f"""
        import os, pathlib
        os.chdir({str(tmp_path)!r})
        @intertie.function(data=[{{"name": "corpus", "uri": "file:corpus"}}], memory="128MiB")
        def read():
            return pathlib.Path("data/corpus/a").read_text()
        for text in ("old", "new"):
            pathlib.Path("corpus/a").write_text(text)
            print(read.remote())"""
    assert run_script(cluster, source)[0].split() == ["old", "new"]


@pytest.mark.heavy
def test_forked_children_neither_crash_nor_hang(cluster: RealCluster) -> None:
    run_script(cluster, SCRIPTS / "forks.py", timeout_s=60)


SETTINGS = """
from pathlib import Path
class Settings:
    rate = 1
    root = Path(__file__).parent
"""
OVERRIDE = """
import intertie, os, pathlib
from settings import Settings
os.chdir(Settings.root)
setattr(Settings, "rate", 2)
@intertie.function(memory="128MiB")
def state():
    return Settings.rate, Settings.root == pathlib.Path.cwd()
print(state.remote())
"""


def test_a_worker_gets_a_changed_setting_and_keeps_its_own_path(
    cluster: RealCluster, tmp_path: Path
) -> None:
    (tmp_path / "settings.py").write_text(SETTINGS)
    (tmp_path / "main.py").write_text(OVERRIDE)
    assert run_script(cluster, tmp_path / "main.py")[0] == "(2, True)\n"
