"""A bug, a crash or an odd file name in one run does not harm the agent or its other runs."""

import asyncio
import os
import signal
import sys
from pathlib import Path
from typing import Any, NoReturn

import pytest

from edge_agent.domain.events import Stage, StagingFailed
from edge_agent.run_files.inputs.stager import Stager
from intertie.model.inputs import BLOB
from intertie.model.spec import DataItem
from intertie.model.states import RunState
from intertie.model.task import CheckpointRef
from intertie.tree.paths import portable_name
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.stored_trees import put_tree, stored_outputs
from tests.support.waiting import WAIT_TIMEOUT_S

WRITE = "echo a > $INTERTIE_OUTPUT_DIR/a; echo b > $INTERTIE_CHECKPOINT_DIR/b; echo done; "
BUGS = {
    "edge_agent.run_files.inputs.stager.mark_staged": ("staging", "true"),
    "edge_agent.drivers.start_spec.task_argv": ("start", "true"),
    "edge_agent.supervisor.spec.StartSpec.to_body": ("start", "true"),
    "edge_agent.run_files.checkpoints.disk.TaskDisk.has_checkpoint": ("snapshot", "sleep 1000"),
    "edge_agent.run_files.checkpoints.snapshotter.Snapshotter._upload": ("snapshot", "sleep 1000"),
    "edge_agent.run_files.outputs.result_store.list_written": ("outputs", "true"),
    "edge_agent.run_files.outputs.log_shipper.LogShipper._send_rest": ("logs", "true"),
    "edge_agent.run_files.outputs.collector.Collector.collect": ("collection", "true"),
    "edge_agent.diagnosis.failures.diagnose": ("diagnosis", "false"),
    "edge_agent.diagnosis.hangs.HangDetector._check": ("hang detection", "sleep 1000"),
}
"""By the function that raises: the step that it belongs to, and how the task ends."""
GBK = os.fsdecode("数据".encode("gbk") * 30)


def bug(*_: object, **__: object) -> NoReturn:
    raise ZeroDivisionError("a secret, and caf\udce9")


async def staged_command(site: Site, script: str, **changes: Any) -> StartRun:
    files = site.files(("in", await site.region.blobs.put(b"x"), 1, 0o644))
    return site.command(script, shell=True, **files, **changes)


async def test_a_bug_in_any_step_fails_only_its_run(site: Site, agent: Agent) -> None:
    other = site.command("sleep", "1000")
    for target, (step, ending) in BUGS.items():
        command = await staged_command(site, WRITE + ending, checkpoint_interval_ms=50)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(target, bug)
            site.region.send("n1", command)
            end = await site.region.ended(command)
        assert end.evidence[Evidence.INTERNAL].endswith(f"'{step}': ZeroDivisionError"), target
        name = "intertie_agent_internal_errors_total"
        assert agent.live.metrics.registry.get_sample_value(name, {"step": step})
        if step in ("outputs", "logs", "diagnosis"):
            assert site.region.record(command).checkpoint is not None, "the rest is kept"
    site.region.send("n1", other)
    await site.region.reported(other, RunState.RUNNING)
    site.region.stop_run("n1", other)
    assert Evidence.INTERNAL not in (await site.region.ended(other)).evidence


async def test_any_error_text_can_be_stored_and_sent(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_stager: Stager, request: Stage, _post: object) -> StagingFailed:
        return StagingFailed(key=request.key, message="caf\udce9\0" + "x" * (5 << 20))

    monkeypatch.setattr(Stager, "stage", fail)
    command = await staged_command(site, "true")
    site.region.send("n1", command)
    text = (await site.region.ended(command)).evidence[Evidence.STAGING]
    assert text.startswith("caf\\udce9\\x00xxx")
    assert text.endswith("x...")


async def test_names_that_are_not_utf8_survive_every_transfer(
    site: Site, agent: Agent, tmp_path: Path
) -> None:
    name, directory = portable_name(GBK), tmp_path / "data"
    directory.mkdir()
    (directory / GBK).write_text("data ")
    digest = await put_tree(site.region.blobs.put, directory)
    data = DataItem(name="d", uri=f"{BLOB}{digest}/", size=5, path=f"d/{name}")
    script = (
        'n=$(ls w); cat "d/$n/$n" "w/$n"; for to in $INTERTIE_OUTPUT_DIR $INTERTIE_CHECKPOINT_DIR; '
        'do cp "w/$n" $to; ln -s "$n" $to/link; done'
    )
    files = site.files((f"w/{name}", await site.region.blobs.put(b"work"), 4, 0o644))
    first = site.command(script, shell=True, data=(data,), checkpoint_interval_ms=10**6, **files)
    site.region.send("n1", first)
    end = await site.region.ended(first)
    assert await site.output(first) == b"data work", end
    outputs = await stored_outputs(site.region.blobs, end.outputs)
    expected = {(f"{top}link", name) for top in ("", "_checkpoint/")}
    expected |= {(top + name, "") for top in ("", "_checkpoint/")}
    assert {(f.path, f.symlink) for f in outputs} == expected
    saved = site.region.record(first).checkpoint
    assert saved is not None
    ref = CheckpointRef(
        step=saved.step, manifest=saved.manifest, size=saved.size, token=first.token, committed_ms=1
    )
    second = site.command("cat $INTERTIE_CHECKPOINT_DIR/link", shell=True, checkpoint=ref)
    site.region.send("n1", second)
    assert await site.output(second) == b"work"


CRASHING_AGENT = """
import os, signal, sys
from edge_agent import __main__ as program
from edge_agent.run_files.transfer.files import FileStager
write = FileStager.write
def write_or_crash(self, root, entries, *rest):
    if entries[0].path != "blocked":
        os.kill(os.getpid(), signal.SIGKILL)
    return write(self, root, entries, *rest)
FileStager.write = write_or_crash
os.execv = lambda _, command: program.exit_process(program.main(command[3:]))
program.main(sys.argv[4:])
"""


@pytest.mark.heavy
async def test_a_run_that_crashes_the_agent_twice_is_failed(site: Site) -> None:
    agent = site.agent()
    blocked = await site.region.blobs.put(b"never")
    site.block_blob(blocked)
    waiting = site.command("true", **site.files(("blocked", blocked, 5, 0o644)))
    crashing = await staged_command(site, "true")
    wrapper = (sys.executable, "-c", CRASHING_AGENT)
    agent.spawn(wrapper)
    await site.region.attached("n1")
    agent.supervisor()
    site.region.send("n1", waiting)
    await site.region.reported(waiting, RunState.STAGING)
    site.region.send("n1", crashing)
    for _ in range(2):
        assert await asyncio.to_thread(agent.child.wait, WAIT_TIMEOUT_S) == -signal.SIGKILL
        agent.spawn(wrapper)
    assert "crashed 2 times" in (await site.region.ended(crashing)).evidence[Evidence.INTERNAL]
    await site.region.attached("n1")
    site.region.stop_run("n1", waiting)
    assert Evidence.INTERNAL not in (await site.region.ended(waiting)).evidence
