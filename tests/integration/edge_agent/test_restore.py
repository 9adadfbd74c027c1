"""A resumed run gets exactly the disk that it had, whatever its setup does."""

import asyncio
import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from edge_agent.run_files.checkpoints.disk_swap import DiskSwap
from intertie.base.values import changed
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.spec import DataItem, FileRef
from intertie.model.task import FIRST_EPOCH, CheckpointRef
from intertie.model.token import Token
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from tests.support import unprivileged
from tests.support.edge_agent_harness import Agent, Site
from tests.support.registry import busybox_layer, entry, layer, running_registry
from tests.support.stored_trees import put_tree
from tests.support.waiting import eventually

INCOMPLETE = ConditionKind.RESTORE_INCOMPLETE
FILES = {name: name for name in ("todo/a", "todo/b", "again/sub/old", "gone/x", "kind/x", "code")}
SETUP = "mkdir repo; echo 1 > repo/code; echo 1 > temporary; "
WORK = """
mkdir done repo/runs; mv todo/a done; rm -r again gone kind temporary; mkdir -p again/sub
echo file > kind; echo more >> code; echo 1 > repo/runs/save; ln repo/runs/save hard
ln -s nowhere link; dd if=/dev/null of=sparse bs=1M seek=9; chmod 600 hard; chmod 555 done
ln todo/b todo/c
for n in 9 23 10; do mkdir epoch_$n; touch -t 2001010101 epoch_$n; sleep 0.02; done
"""
DESCRIBE = """
find * | sort | xargs stat -c '%N %F %a %y'; stat -c %h hard todo/c; du sparse
cat code kind hard; ls -dct epoch_*
"""


def job(site: Site, script: str, setup: str = "", image: str = "", **changes: Any) -> StartRun:
    command = site.command(script, shell=True, has_checkpoint_section=True, **changes)
    return changed(command, execution=changed(command.execution, setup=setup, image=image))


async def finish(site: Site, command: StartRun) -> tuple[str, CheckpointRef]:
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 0, (end.evidence, await site.output(command, "stderr"))
    checkpoint = site.region.record(command).checkpoint
    assert checkpoint is not None
    return (await site.output(command)).decode(), checkpoint


def of_another_task(saved: CheckpointRef) -> CheckpointRef:
    return changed(saved, token=Token(FIRST_EPOCH, 0))


async def condition_of(site: Site, command: StartRun, kind: ConditionKind) -> str | None:
    """Return the detail of a condition of an ended run, or None without that condition."""
    found = find_condition((await site.region.ended(command)).conditions, kind)
    return None if found is None else found.detail


async def upload(site: Site, files: Mapping[str, str]) -> tuple[FileRef, ...]:
    put = site.region.blobs.put
    return tuple(
        [FileRef(path=p, sha256=await put(t.encode()), size=len(t)) for p, t in files.items()]
    )


async def check_two_moves(site: Site, setup: str, enter: str = "", **changes: Any) -> None:
    first = enter + ("" if setup else SETUP) + WORK + DESCRIBE
    setup = setup and enter + setup
    before, saved = await finish(site, job(site, first, setup, **changes))
    for _ in range(2):
        command = job(site, enter + DESCRIBE, setup, checkpoint=saved, **changes)
        after, saved = await finish(site, command)
        assert after == before


@pytest.mark.parametrize("setup", ["", SETUP], ids=["plain", "setup"])
async def test_the_work_directory_is_exact(site: Site, agent: Agent, setup: str) -> None:
    await check_two_moves(site, setup, files=await upload(site, FILES))


@pytest.mark.heavy
async def test_the_work_directory_is_exact_without_a_sandbox(site: Site) -> None:
    await site.agent(sandbox__mode="off").up()
    await site.region.attached("n1")
    await check_two_moves(site, SETUP, files=await upload(site, FILES))


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose an agent's user")
@pytest.mark.parametrize("is_root", [True, False], ids=["root", "rootless"])
async def test_images_and_inputs_are_exact(site: Site, tmp_path: Path, is_root: bool) -> None:
    for name in FILES:
        (tmp_path / "d" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "d" / name).write_text(name)
    tree = await put_tree(site.region.blobs.put, tmp_path / "d")
    data = (DataItem(name="d", uri=f"sha256:{tree}/", size=100_000, path="d"),)
    with running_registry(site.root / "registry") as registry:
        files = layer(*(entry(f"app/{name}", b"image", mtime=1000) for name in FILES))
        digest = registry.push("app:1", busybox_layer(), files, WorkingDir="/app")
        image = f"{registry.address}/app@{digest}"
        agent = site.agent(sandbox__mode="required", sandbox__allow_egress=[registry.address])
        if not is_root:
            identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
            agent.settings["identity_dir"] = str(identity)
            for path in (agent.state, *agent.state.rglob("*")):
                os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
        agent.spawn(() if is_root else unprivileged.COMMAND)
        await site.region.attached("n1")
        for setup in ("", SETUP):
            await check_two_moves(site, setup, image=image)
            await check_two_moves(site, setup, "cd d; ", data=data)
        await check_two_moves(site, SETUP, "cd /intertie/work/d; ", image=image, data=data)


async def test_a_setup_cannot_divert_the_restore(site: Site, agent: Agent, tmp_path: Path) -> None:
    (tmp_path / "save").write_text("host")
    script = "mkdir runs; echo 1 > runs/save; echo 2 > file; echo old | tee .netrc a.tmp log"
    ignore: dict[str, Any] = {"checkpoint_ignore": ("*.tmp",)}
    _, saved = await finish(site, job(site, script, **ignore))
    setup = (
        f"ln -s {tmp_path} runs; ln -s {tmp_path}/save file; echo new | tee .netrc > a.tmp; "
        "exec > log; (until [ -e go ]; do sleep 0.05; done; touch alive) &"
    )
    script = "touch go; until [ -e alive ]; do sleep 0.05; done; cat runs/save file .netrc a.tmp"
    command = job(site, script, setup, checkpoint=saved, **ignore)
    assert (await finish(site, command))[0].split() == ["1", "2", "new", "new"]
    assert b"run.setup has 'log' open" in await site.output(command, "stderr")
    assert (tmp_path / "save").read_text() == "host"

    fake = 'cd "$INTERTIE_WORK_DIR/.."; touch work/new handover logs/started || true; exit 1'
    command = job(site, "true", fake, checkpoint=saved)
    site.region.send("n1", command)
    await site.region.ended(command)
    assert all(offer.starts_clean for offer in site.region.record(command).offers)


@pytest.mark.heavy
async def test_a_restarted_agent_finishes_the_restore(site: Site, agent: Agent) -> None:
    files = await upload(site, FILES)
    before, saved = await finish(site, job(site, WORK + DESCRIBE, SETUP, files=files))
    command = job(site, DESCRIBE, SETUP, files=files, checkpoint=saved)
    with patch.object(DiskSwap, "_set_times", side_effect=asyncio.CancelledError) as crash:
        site.region.send("n1", command)
        await eventually(lambda: crash.called)
        await agent.down()
    await agent.up()
    assert (await site.output(command)).decode() == before


async def test_resume_from_applies_the_changes_of_the_upload(site: Site, agent: Agent) -> None:
    same = {"consumed": "1", "state": "1"}
    old = await upload(site, {**same, "code": "1", "dropped": "1", "both": "1"})
    _, saved = await finish(site, job(site, "rm consumed; echo run | tee state both", files=old))
    new = await upload(site, {**same, "code": "2", "lib/added": "2", "both": "2"})
    inherited = changed(saved, token=Token(FIRST_EPOCH, 0))
    text, _ = await finish(site, job(site, "grep -r . | sort", files=new, checkpoint=inherited))
    assert text.split() == ["both:2", "code:2", "lib/added:2", "state:run"]


async def test_only_occupied_space_counts(site: Site, agent: Agent) -> None:
    script = "for n in 1 2 3; do echo > $n; truncate -s 7M $n; done; yes | head -c 2M > save"
    _, saved = await finish(site, job(site, script))
    small = job(site, "true", checkpoint=saved, disk=2 << 20)
    site.region.send("n1", small)
    message = (await site.region.ended(small)).evidence[Evidence.STAGING_USER]
    assert "--set resources.disk=1GiB" in message
    await finish(site, job(site, "test -s save", checkpoint=saved, disk=3 << 20))


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount")
async def test_a_restore_deletes_nothing_in_a_mount(site: Site, tmp_path: Path) -> None:
    agent = site.agent(sandbox__mode="off")
    process = agent.spawn(("unshare", "--mount"))
    await site.region.attached("n1")
    _, saved = await finish(site, job(site, "echo 1 > save"))
    setup = "mkdir mnt; until [ -e mnt/kept ]; do sleep 0.05; done"
    resumed = asyncio.create_task(finish(site, job(site, "cat mnt/kept", setup, checkpoint=saved)))
    (target,) = await eventually(lambda: list(agent.state.glob("runs/*/*/mnt")))
    (tmp_path / "data").mkdir()
    (tmp_path / "data/kept").write_text("foreign")
    for path in (tmp_path / "data", tmp_path / "data/kept"):
        os.chown(path, target.stat().st_uid, -1)
    mount = await asyncio.create_subprocess_exec(
        "nsenter",
        f"--target={process.pid}",
        "--mount",
        "mount",
        "--bind",
        tmp_path / "data",
        target,
    )
    assert await mount.wait() == 0
    assert (await resumed)[0] == "foreign"


@pytest.mark.heavy
async def test_replacing_a_new_build_causes_a_warning(site: Site, agent: Agent) -> None:
    setup = "cp /bin/sh same; cp /bin/{} built"
    _, saved = await finish(site, job(site, "touch save", setup.format("false")))
    command = job(site, "! ./built", setup.format("true"), checkpoint=saved)
    await finish(site, command)
    assert b"replaced 'built' of run.setup" in await site.output(command, "stderr")
    command = job(
        site, "./built", setup.format("true"), checkpoint=saved, checkpoint_ignore=("built",)
    )
    await finish(site, command)
    assert not await site.output(command, "stderr")


@pytest.mark.heavy
async def test_a_task_with_new_code_keeps_the_build_of_its_own_setup(
    site: Site, agent: Agent
) -> None:
    _, saved = await finish(site, job(site, "touch save", "cp /bin/false built"))
    inherited = changed(saved, token=Token(FIRST_EPOCH, 0))
    await finish(site, job(site, "./built && ls save", "cp /bin/true built", checkpoint=inherited))


@pytest.mark.heavy
async def test_later_runs_report_what_a_snapshot_has_lacked(site: Site, agent: Agent) -> None:
    too_deep = "/".join(["d" * 200] * 15)
    script = f"touch save; mkdir -p {too_deep}; cd {too_deep}; mkdir -p {too_deep}"
    first = job(site, script, outputs=("save",))
    _, saved = await finish(site, first)
    assert await condition_of(site, first, INCOMPLETE) is None
    for name in ("second", "third"):
        command = job(site, f"cat save; touch {name}", checkpoint=saved)
        _, saved = await finish(site, command)
        assert "not saved" in (await condition_of(site, command, INCOMPLETE) or "")
    trusting = job(site, "touch fourth", checkpoint=saved, always_restore=True)
    await finish(site, trusting)
    assert await condition_of(site, trusting, INCOMPLETE) is None


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "redirection", "is_incomplete"),
    [
        ("db", "3>> db", True),
        ("db", "3< db", False),
        ("rows.csv", ">> rows.csv", True),
        ("rows.csv", ">> rows.csv 2>&1", True),
        ("server.out", ">> server.out 2>&1", False),
        ("errors", "2>> errors", False),
        ("log.txt", ">> log.txt", False),
    ],
)
async def test_a_server_of_the_setup_that_writes_to_a_replaced_file_is_reported(
    site: Site, agent: Agent, name: str, redirection: str, is_incomplete: bool
) -> None:
    setup = f"touch {name}; {{ sleep 600 & }} {redirection}"
    _, saved = await finish(site, job(site, f"echo 1 >> {name}", setup))
    command = job(site, f"cat {name}; touch new", setup, checkpoint=saved)
    await finish(site, command)
    detail = await condition_of(site, command, INCOMPLETE)
    assert (repr(name) in (detail or "")) == is_incomplete


async def test_a_new_task_gets_the_files_of_its_own_setup(site: Site, agent: Agent) -> None:
    def setup(version: int) -> str:
        return f"mkdir -p gen; echo {version} | tee gen/only-{version} db > gen/config"

    files = await upload(site, {"todo": ""})
    first = job(site, "rm todo; echo saved > db; touch gen/own", setup(1), files=files)
    _, saved = await finish(site, first)
    _, saved = await finish(site, job(site, "touch own", setup(1), files=files, checkpoint=saved))
    for version in (2, 3):
        script = f"echo $(cat gen/config db) * gen/*; echo {version} > own"
        command = job(site, script, setup(version), files=files, checkpoint=of_another_task(saved))
        printed, saved = await finish(site, command)
        assert printed == f"{version} saved db gen own gen/config gen/only-{version} gen/own\n"


async def test_a_new_task_with_the_same_setup_keeps_the_old_random_files(
    site: Site, agent: Agent
) -> None:
    setup = "shuf -i 1-1000000 -n 3 > split"
    split, saved = await finish(site, job(site, "tee model < split", setup))
    for name in ("second", "third"):
        command = job(site, f"tee {name} < split", setup, checkpoint=of_another_task(saved))
        printed, saved = await finish(site, command)
        assert printed == split


async def test_a_new_task_with_the_same_setup_does_not_get_back_deleted_files(
    site: Site, agent: Agent
) -> None:
    setup = "mkdir todo; touch todo/a todo/b"
    _, saved = await finish(site, job(site, "rm todo/a", setup))
    command = job(site, "ls todo; touch new", setup, checkpoint=of_another_task(saved))
    assert (await finish(site, command))[0] == "b\n"


@pytest.mark.parametrize(("content", "cut"), [("", "'model.pt'"), (r"PK\005\006", None)])
async def test_a_save_whose_writer_is_killed_at_the_exit_is_a_cut_output(
    site: Site, agent: Agent, content: str, cut: str | None
) -> None:
    script = rf"""
    (printf 'PK\003\004{content}'; touch began; sleep 600) > model.pt &
    until [ -e began ]; do sleep 0.05; done
    """
    command = site.command(script, shell=True)
    site.region.send("n1", command)
    assert await condition_of(site, command, ConditionKind.CUT_OUTPUTS) == cut


@pytest.mark.heavy
async def test_a_success_reports_that_its_last_snapshot_is_partial(
    site: Site, agent: Agent
) -> None:
    command = job(site, "touch save; mkdir many; cd many; seq 60 | xargs touch")
    with patch("edge_agent.run_files.checkpoints.disk.MAX_SNAPSHOT_FILES", 50):
        site.region.send("n1", command)
        assert await condition_of(site, command, ConditionKind.CHECKPOINT_OUTDATED) is not None
