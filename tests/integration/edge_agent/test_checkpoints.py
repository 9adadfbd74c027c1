"""Checkpoint snapshots of real tasks, while they run and after they stop."""

import os
import sqlite3
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.drivers.process import ProcessDriver
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.checkpoints.pins import Spool
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.supervisor.logs import LogReader
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.states import Outcome, RunState
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.stored_trees import read_tree
from tests.support.waiting import eventually

WRITER = """
import os, signal, time
directory = os.environ["INTERTIE_CHECKPOINT_DIR"]
def save(step):
    os.mkdir(f"{directory}/{step}.tmp")
    with open(f"{directory}/{step}.tmp/state", "w") as file:
        file.write(f"state {step}")
    os.rename(f"{directory}/{step}.tmp", f"{directory}/{step}")
    print(step, flush=True)
stopped = []
signal.signal(signal.SIGTERM, lambda *_: stopped.append(1))
step = 0
while not stopped:
    step += 1
    if step <= STEPS:
        save(step)
    time.sleep(0.1)
save(1_000_000)
raise SystemExit(143)
"""


def writer(steps: int) -> str:
    return WRITER.replace("STEPS", str(steps))


@pytest.fixture(autouse=True)
def frequent_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edge_agent.run_files.checkpoints.snapshotter._THAWED_FACTOR", 1)


async def test_checkpoints_are_committed_while_task_runs(site: Site, agent: Agent) -> None:
    command = site.python(writer(10_000), checkpoint_interval_ms=300, checkpoint_settle_ms=150)
    site.region.send("n1", command)
    first = await site.region.committed(command, 1)
    later = await site.region.committed(command, first.step + 1)
    path, content = max((await read_tree(site.region.blobs.get, later.manifest)).items())
    assert content == f"state {path.split('/')[0].removesuffix('.tmp')}".encode()
    offers = site.region.record(command).offers
    # The agent repeats an offer if its verdict is late.
    assert [o.step for o in offers] == sorted(o.step for o in offers)
    assert len({(o.step, o.manifest) for o in offers}) == len({o.step for o in offers})
    assert all(a.written_boot_ms < b.written_boot_ms for a, b in pairwise(offers) if a != b)
    site.region.stop_run("n1", command)
    await site.region.ended(command)


async def test_final_checkpoint_is_offered_before_end(site: Site, agent: Agent) -> None:
    command = site.python(writer(1), checkpoint_interval_ms=3_600_000)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"1\n")
    site.region.stop_run("n1", command, notice_ms=20_000)
    end = await site.region.ended(command)
    assert end.exit_code == 143
    record = site.region.record(command)
    assert record.checkpoint is not None
    assert "1000000/state" in await read_tree(site.region.blobs.get, record.checkpoint.manifest)
    assert 0 < record.offers[-1].written_boot_ms <= end.boot_ms
    kinds = [
        type(m).__name__ for m in site.region.received if getattr(m, "task", "") == command.task
    ]
    assert kinds.index("CheckpointOffer") < len(kinds) - 1


async def test_attributes_that_are_not_saved_are_reported(site: Site, agent: Agent) -> None:
    code = """
import os
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
os.system("touch plain tagged setuid; chmod u+s setuid")
os.setxattr("tagged", "user.step", b"7")
"""
    command = site.python(code, checkpoint_interval_ms=3_600_000)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert "or set-ID bits: 'setuid', 'tagged'" in end.evidence[Evidence.OUTPUT_WARNING]


async def test_files_deleted_during_scan_do_not_break_snapshots(site: Site, agent: Agent) -> None:
    drops_the_one_before = "step > 1 and __import__('shutil').rmtree(f'{directory}/{step - 1}')"
    code = (
        writer(100_000)
        .replace("print(step, flush=True)", f"print(step, flush=True); {drops_the_one_before}")
        .replace("time.sleep(0.1)", "time.sleep(0.002)")
    )
    command = site.python(code, checkpoint_interval_ms=50)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"\n500\n")
    site.region.stop_run("n1", command, notice_ms=10_000)
    await site.region.ended(command)
    checkpoint = site.region.record(command).checkpoint
    assert checkpoint is not None
    assert "1000000/state" in await read_tree(site.region.blobs.get, checkpoint.manifest)


async def test_offer_without_verdict_is_resent(site: Site, agent: Agent) -> None:
    site.region.commits_checkpoints = False
    command = site.python(writer(1), checkpoint_interval_ms=100)
    site.region.send("n1", command)
    await eventually(lambda: len(site.region.record(command).offers) >= 2)
    site.region.commits_checkpoints = True
    assert (await site.region.committed(command, 1)).step == 1
    site.region.stop_run("n1", command)
    await site.region.ended(command)


DATABASE = """
import itertools, os, sqlite3, time
rows = open(os.environ["INTERTIE_OUTPUT_DIR"] + "/rows", "a", buffering=1)
database = sqlite3.connect(os.environ["INTERTIE_CHECKPOINT_DIR"] + "/study")
database.executescript("pragma synchronous=off; pragma journal_mode=MODE; create table t(n, data)")
for n in itertools.count():
    print(n, file=rows)
    with database:
        database.execute("insert into t values (?, randomblob(500))", (n,))
    time.sleep(0.002)
"""


@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_a_busy_database_is_saved_with_the_outputs_that_it_counts(
    site: Site, agent: Agent, tmp_path: Path, mode: str
) -> None:
    command = site.python(DATABASE.replace("MODE", mode), checkpoint_interval_ms=100)
    site.region.send("n1", command)
    ref = await site.region.committed(command, 3)
    site.region.stop_run("n1", command)
    for path, content in (await read_tree(site.region.blobs.get, ref.manifest)).items():
        (tmp_path / Path(path).name).write_bytes(content)
    with closing(sqlite3.connect(tmp_path / "study")) as database:
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
        (count,) = database.execute("select count(*) from t").fetchone()
    assert len((tmp_path / "rows").read_text().split()) in (count, count + 1)
    await site.region.ended(command)


def reported(site: Site, kind: ConditionKind) -> str:
    updates = [each for each in site.region.received if isinstance(each, AgentRunUpdate)]
    condition = find_condition(updates[-1].conditions, kind) if updates else None
    return condition.detail if condition else ""


STAGES = """
import os, time
def wait(name):
    while not os.path.exists(os.environ["TMPDIR"] + "/" + name):
        time.sleep(0.02)
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
open("config", "w").write("{}")
wait("save")
open("model", "wb").write(os.urandom(9 << 20))
wait("change")
"""


async def start_with_a_save(site: Site, agent: Agent, then: str, interval_ms: int) -> StartRun:
    command = site.python(
        STAGES + then, checkpoint_interval_ms=interval_ms, checkpoint_settle_ms=300
    )
    site.region.send("n1", command)
    for step, name in enumerate(["save", "change"], 1):
        await site.region.committed(command, step)
        agent.directory(command).joinpath("scratch", name).touch()
    return command


async def test_the_first_save_does_not_wait_for_the_interval_and_a_cut_one_is_torn(
    site: Site, agent: Agent
) -> None:
    dies = 'open("model", "wb", 0).write(b"PK\\3\\4"); os.kill(os.getpid(), 9)'
    command = await start_with_a_save(site, agent, dies, 3_600_000)
    end = await site.region.ended(command)
    assert site.region.record(command).offers[-1].is_torn
    assert "while it was writing 'model'" in end.evidence[Evidence.OUTPUT_WARNING]


@pytest.mark.parametrize("lack", ["no space", "cannot pause"])
async def test_without_an_exact_snapshot_the_last_one_stays_and_the_user_is_told(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch, lack: str
) -> None:
    monkeypatch.setattr(ProcessDriver, "_freeze", AsyncMock(return_value=None))
    monkeypatch.setattr("edge_agent.run_files.checkpoints.capture._GAP_SEARCH_MS", 0)
    monkeypatch.setattr(Spool, "has_space", lambda _, size: lack != "no space" or size < 1 << 20)
    # A file that never rests would give the second reason in both cases.
    rest_s = 600 if lack == "no space" else 1e-4
    busy = 'fd = os.open("model", os.O_RDWR)\n'
    busy += f"while os.pwrite(fd, os.urandom(8), 0): time.sleep({rest_s})"
    command = await start_with_a_save(site, agent, busy, 100)
    await eventually(lambda: lack in reported(site, ConditionKind.CHECKPOINT_FAILING))
    site.region.stop_run("n1", command)
    await site.region.ended(command)


SAVES = """
import itertools, os, time
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
for n in itertools.count(1):
    data = bytes([n % 255 + 1]) * (9 << 20)
    {}
    print("saved", n, flush=True)
    time.sleep(0.4)
"""


@pytest.mark.parametrize(
    "save",
    [
        "open(str(n), 'wb').write(data); n > 1 and os.remove(str(n - 1))",
        "open('new', 'wb').write(data); os.rename('new', 'last')",
        "open('last', 'wb').write(data)",
    ],
    ids=["rotates", "renames", "overwrites"],
)
async def test_a_snapshot_completes_although_its_upload_outlasts_three_saves(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch, save: str
) -> None:
    command = site.python(
        SAVES.format(save), checkpoint_interval_ms=60_000, checkpoint_settle_ms=50
    )
    log = LogReader(RunDirectories(str(agent.directory(command))).log("stdout"))

    async def wait_for_saves(*_: object, replace: bool) -> None:
        end = log.end() + 3 * len("saved 1\n")
        await eventually(lambda: is_stopped or log.end() >= end)

    is_stopped = False
    monkeypatch.setattr(RegionBlobs, "reserve", wait_for_saves)
    site.region.send("n1", command)
    ref = await site.region.committed(command, 1)
    is_stopped = True
    site.region.stop_run("n1", command)
    (content,) = (await read_tree(site.region.blobs.get, ref.manifest)).values()
    assert content == content[:1] * (9 << 20)
    await site.region.ended(command)


@pytest.mark.parametrize("ends_in_time", [True, False])
async def test_a_reclaim_waits_for_the_end_of_a_save_but_not_past_its_deadline(
    site: Site, agent: Agent, ends_in_time: bool
) -> None:
    slow = (
        'file = open("model", "wb", 0); file.write(b"PK\\3\\4"); wait("end")\n'
        'file.write(b"PK\\5\\6"); file.close(); time.sleep(600)'
    )
    command = await start_with_a_save(site, agent, slow, 3_600_000)
    checkpoints = agent.live._work.dispatcher._checkpoints
    policy = checkpoints._runs[RunKey(command.task, command.token)].policy
    await eventually(lambda: policy.unfinished)
    notice_ms = 600_000 if ends_in_time else 2_000
    site.region.stop_run("n1", command, outcome=Outcome.RECLAIMED, notice_ms=notice_ms)
    await site.region.reported(command, RunState.STOPPING)
    if ends_in_time:
        agent.directory(command).joinpath("scratch", "end").touch()
    await site.region.ended(command)
    assert site.region.record(command).offers[-1].is_torn != ends_in_time


MAPPED = """
import mmap, os, time
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
open("array", "wb").write(bytes(9 << 20))
for step in range(1, 250):
    with open("array", "r+b") as file, mmap.mmap(file.fileno(), 0) as array:
        array[0] += 1
    os.mkdir(str(step))
    open(f"{step}/done", "w").close()
    time.sleep(0.3)
"""


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount")
async def test_writes_through_a_mapping_are_saved_on_tmpfs(site: Site) -> None:
    agent = site.agent()
    agent.state.mkdir(exist_ok=True)
    mount = 'mount -t tmpfs -o mode=755,size=50G none "$0"; exec "$@"'
    (agent.state / "runs").mkdir()
    agent.spawn(("unshare", "--mount", "sh", "-ec", mount, str(agent.state / "runs")))
    await site.region.attached("n1")
    command = site.python(MAPPED, checkpoint_interval_ms=100, checkpoint_settle_ms=100)
    site.region.send("n1", command)
    await site.region.committed(command, 4)
    site.region.stop_run("n1", command)
    await site.region.ended(command)
    for offer in site.region.record(command).offers[2:]:
        files = await read_tree(site.region.blobs.get, offer.manifest)
        steps = sum(path.endswith("done") for path in files)
        assert files["array"][0] in (steps, steps + 1)


async def test_a_save_that_never_ends_delays_a_snapshot_only_for_a_time(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("intertie.model.snapshot_choice._MIN_GOING_BACK_MS", 0)
    abandons = 'open("model", "wb", 0).write(b"PK\\3\\4"); time.sleep(600)'
    command = await start_with_a_save(site, agent, abandons, 100)
    await eventually(lambda: site.region.record(command).offers[-1].has_cut_save)
    site.region.stop_run("n1", command)
    await site.region.ended(command)
