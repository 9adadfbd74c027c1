"""This version beside the last release. tests/sites/test_run_a_lab.py upgrades a whole lab."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import make_cluster
from tests.support.sweeps import commit_all
from tests.support.upgrade import (
    OLD_COMMIT,
    MixedFederation,
)

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="the nodes need root for their sandboxes"),
]


@pytest.fixture
def federation() -> Iterator[MixedFederation]:
    cluster = make_cluster()
    with tempfile.TemporaryDirectory(prefix="it-old-") as directory:
        Path(directory).chmod(0o755)
        try:
            yield MixedFederation(cluster, Path(directory))
        finally:
            cluster.end()


def invent_a_field(source: Path) -> None:
    """Add `run.invented` to the spec and to its message, and change nothing else."""
    model = source / "client/intertie/model/spec.py"
    cwd = '    cwd: str = ""\n'
    model.write_text(model.read_text().replace(cwd, f'{cwd}    invented: str = ""\n'))
    proto = source / "proto/intertie/api/federation/v1/task_spec.proto"
    message = "message RunSpec {"
    proto.write_text(proto.read_text().replace(message, f"{message} string invented = 999;"))
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-Iproto", "--python_out=client"]
    subprocess.run([*protoc, proto.relative_to(source)], cwd=source, check=True)


def test_a_new_field_needs_no_compatibility_code(federation: MixedFederation) -> None:
    federation.start_old(OLD_COMMIT)
    newer = federation.beside()
    newer.install_changed(invent_a_field)
    (federation.files / "task.yaml").write_text("run: {command: ['true']}")
    east = ("task.yaml", "--set", "placement.only=[east]")
    invented = (*east, "--set", "run.invented=yes")

    def printed(*arguments: str) -> str:
        result = newer.run(arguments, old=True)
        return " ".join((result.stdout + result.stderr).split())

    for verb in ("submit", "plan"):
        assert "federation has version 0.7.0, which lacks `run.invented`" in printed(
            verb, *invented
        )
    federation.upgrade("federation", to=newer)
    newer.cli("submit", *invented, "--name", "new", old=True)
    newer.cli("submit", *east, "--wait", old=True)
    for command in (("plan", *invented), ("task", "explain", "new")):
        assert "east has version 0.7.0, which lacks `run.invented`" in printed(*command)

    federation.upgrade("east", to=newer)
    newer.cli("submit", *east, "--wait", old=True)
    # Only regions see the `run` section of a restricted task.
    restricted = (*invented, "--set", "residency.within=[DE]")
    newer.cli("submit", *restricted, "--name", "restricted", old=True)
    for name in ("new", "restricted"):
        lacks = "The agent of the closest node lacks `run.invented`"
        assert lacks in printed("task", "explain", name)

    federation.upgrade("east-2", to=newer)
    newer.cli("task", "wait", "new", "restricted", old=True)
    for name in ("new", "restricted"):
        task = json.loads(newer.cli("task", "show", name, "-o", "json", old=True))
        assert [run["node"] for run in task["runs"]] == ["east-2"]
        assert task["runs"][0]["placements"] == 1
    assert "invented: " in newer.cli("task", "show", "new", "--spec", old=True)


def test_the_last_release_works_beside_this_one(federation: MixedFederation) -> None:
    federation.start_old(OLD_COMMIT)
    code = federation.files / "code"
    code.mkdir()
    (code / "fit.sh").write_text("echo $TASK_GIT_COMMIT; exit ${CODE:-1}")
    commit = commit_all(code)
    spec = "{name: fit, run: {command: [sh, fit.sh], workdir: code}}"
    (federation.files / "task.yaml").write_text(spec)
    submit = ("submit", "task.yaml", "--wait", "--set")
    succeed = ("--set", "run.env.CODE=0")

    federation.upgrade("west")
    federation.cli(*submit, "placement.only=[west]", *succeed, "--name", "old", old=True)
    federation.cli(*submit, "placement.only=[east]", *succeed, "--name", "annotated")
    assert federation.run([*submit, "placement.only=[west]"], old=False).returncode

    federation.upgrade("federation")
    for name in ("old", "annotated", "fit"):
        assert commit in federation.cli("task", "show", name)
    (code / "fit.sh").write_text("echo corrected $TASK_GIT_COMMIT")
    corrected = commit_all(code)
    federation.cli("task", "rerun", "fit", "--failed", "--wait", "--set", "run.workdir=code")
    assert federation.cli("task", "logs", "fit", old=True).endswith(f"corrected {corrected}\n")
    assert f"git-commit: {corrected}" in federation.cli("task", "show", "fit", "--spec")
    federation.cli("task", "rerun", "fit", "--wait", old=True)

    # The supervisors stay old. Each rank waits for the file of the other.
    script = "cd $INTERTIE_CHECKPOINT_DIR; touch $INTERTIE_NODE_RANK; "
    script += "until [ -e 0 -a -e 1 ]; do sleep 1; done"
    gang = {"run": {"command": ["sh", "-c", script]}, "gang": {"nodes": 2}}
    (federation.files / "gang.yaml").write_text(json.dumps(gang))
    plan = federation.run(["plan", "gang.yaml"], old=False).stdout
    assert "lacks `shared_locks`" in " ".join(plan.split())
    for name in ("east", "east-1", "east-2"):
        federation.upgrade(name)
    for is_old_client in (False, True):
        federation.cli("submit", "gang.yaml", "--wait", old=is_old_client)
