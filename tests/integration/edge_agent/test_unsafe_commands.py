"""A node refuses the names and paths with which its region could reach the host's files."""

from typing import Any

import pytest

from edge_agent.domain.command_paths import unsafe_path_error
from intertie.base.values import changed
from intertie.model.sharing import CHECKPOINT_DIRECTORY, GangSharing
from intertie.model.spec import BuildSpec, DataItem, FileRef, OutputSpec, PythonSpec
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch, Token
from serverlib.model.agent_session import PreparationUpdate, PrepareRun, StartRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.fakes.region_server import start_command
from tests.support.waiting import eventually

TASK = "projects/demo/tasks/00-00000000-0000-7000-8000-000000000000"
DIGEST = "a" * 64
TRUE = start_command(TASK, ["true"])


def with_run(**fields: Any) -> StartRun:
    return changed(TRUE, execution=changed(TRUE.execution, **fields))


def commands_with(path: str) -> list[tuple[str, StartRun]]:
    """Return a command for each field that holds a relative path, with the field's name."""
    item = DataItem(name="d", uri="volume:v")
    return [
        ("gang.shared", changed(TRUE, sharing=GangSharing(directories=("ok", path)))),
        ("outputs", changed(TRUE, outputs=(path,))),
        ("outputs", changed(TRUE, exports=(OutputSpec(path=path, uri="s3://b/"),))),
        ("data.name", changed(TRUE, data=(changed(item, name=path, path="ok"),))),
        ("data.path", changed(TRUE, data=(changed(item, path=path),))),
        ("data.uri", changed(TRUE, data=(changed(item, uri=f"volume:v/{path}"),))),
        ("model_weights.path", changed(TRUE, model_weights=(changed(item, path=path),))),
        ("run.files", with_run(files=(FileRef(path=path, sha256=DIGEST),))),
        ("run.files", with_run(files=(FileRef(path="ok", sha256=DIGEST, hardlink=path),))),
        ("run.caches", with_run(caches=(f"~/{path}",))),
        ("run.cwd", with_run(cwd=path)),
        ("run.python.file", with_run(python=PythonSpec(file=path))),
        ("run.build.files", with_run(build=BuildSpec(script="make", files=(path,)))),
    ]


@pytest.mark.parametrize("path", ["../..", "..", "a/../../b", "/etc", "a\0b"])
def test_no_field_may_leave_the_run(path: str) -> None:
    for field, command in commands_with(path):
        assert unsafe_path_error(command).startswith(f"{field}: ")


def test_names_and_digests_are_no_paths() -> None:
    token = Token(Epoch(1, 1), 1)
    checkpoint = CheckpointRef(step=1, manifest="../x", size=1, token=token, committed_ms=1)
    for field, command in (
        ("task", changed(TRUE, task="projects/demo/tasks/../../etc")),
        ("checkpoint", changed(TRUE, checkpoint=checkpoint)),
        ("run.files", with_run(files=(FileRef(path="ok", sha256="../x"),))),
    ):
        assert unsafe_path_error(command).startswith(f"{field}: ")


def test_the_paths_of_valid_specs_are_accepted() -> None:
    for command in (
        *(command for _, command in commands_with("a/..b/c d")),
        changed(TRUE, sharing=GangSharing(directories=(".", CHECKPOINT_DIRECTORY))),
        with_run(files=(FileRef(path=".", directory=True, sha256=DIGEST),)),
        with_run(caches=("/opt/models/", "~/.cache", "build")),
        *(with_run(cwd=cwd) for cwd in (".", "./", "./src/")),
        *(with_run(cwd=cwd, image="python") for cwd in ("/", "/app/")),
    ):
        assert unsafe_path_error(command) == ""


async def test_a_node_refuses_such_a_command_and_goes_on(site: Site, agent: Agent) -> None:
    sharing = GangSharing(directories=("../..",))
    command = site.command("true", nodes=2, master="127.0.0.1:29500", gang_key="k", sharing=sharing)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert "the node refused the run" in end.evidence[Evidence.STAGING]
    assert "gang.shared: '../..'" in end.evidence[Evidence.STAGING]
    assert not agent.directory(command).exists()

    prepared = site.command("true", **site.files(("../../x", DIGEST, 1, 0o644)))
    site.region.send("n1", PrepareRun(command=prepared, limit_ms=60_000))
    failed = PreparationUpdate(
        task=prepared.task, token=prepared.token, is_done=True, has_failed=True
    )
    await eventually(lambda: failed in site.region.received)

    good = site.command("echo", "fine")
    site.region.send("n1", good)
    assert await site.output(good) == b"fine\n"
