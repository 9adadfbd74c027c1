"""Older versions refuse what they lack. tests/sites/test_upgrade.py has a whole upgrade."""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from intertie.errors import IntertieError
from intertie.sdk.client import Client
from tests.support.cluster import User, make_cluster
from tests.support.upgrade import (
    OLD_COMMIT,
    PREVIOUS_COMMIT,
    REFUSED_COMMIT,
    TIMEOUT_S,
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


def test_version_0_4_is_refused_and_left_unchanged(federation: MixedFederation) -> None:
    federation.start_old(REFUSED_COMMIT)
    cluster = federation.cluster
    listing = federation.run(["task", "list"], old=False)
    federation.cli("dev", "down", "--state", str(cluster.layout.root), old=True)
    cluster.layout.description_file.unlink()  # The fixture would refuse to read it.
    assert "same release" in listing.stderr

    def contents() -> dict[Path, bytes | None]:
        paths = cluster.layout.root.rglob("*")
        return {path: path.read_bytes() if path.is_file() else None for path in paths}

    run = partial(subprocess.run, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    modules = {"federation": "federation", "east": "regional", "east-1": "edge_agent"}
    for name, module in modules.items():
        config = cluster.layout.config(name)
        command = [sys.executable, "-m", module, "--config", str(config)]
        for key in re.findall(r"(\w+): was removed", run([*command, "--check"]).stderr):
            config.write_text(re.sub(rf"(?m)^{key} = .*", "", config.read_text()))
        before = contents()
        result = run(command)
        assert result.returncode, name
        assert "written by an older version" in result.stderr, result.stderr
        assert contents() == before, name


async def test_a_refusal_names_the_part_that_is_too_old(federation: MixedFederation) -> None:
    federation.start_old(OLD_COMMIT)
    spec = "{name: long, run: {command: [sleep, '900']}, placement: {only: [east]}}"
    (federation.files / "task.yaml").write_text(spec)
    name = federation.cli("submit", "task.yaml", "-o", "name").strip()
    # The old servers would ignore the new fields of these requests.
    for command, remedy in (
        ("submit task.yaml --set gang.nodes=2", "Update the older side"),
        ("plan task.yaml --set gang.nodes=2", "same release"),
        ("task list --since 1d", "same release"),
        ("bill usage --by user --since 14d", "same release"),
        ("pool submit-native task.yaml --set gang.nodes=2", "same release"),
    ):
        result = federation.run(command.split(), old=False)
        assert result.returncode, command
        assert remedy in " ".join(result.stderr.split()), command
    async with Client.from_context("dev", config=federation.cluster.layout.context_file) as client:
        node = (await User(client).wait_running(await client.get_task(name), TIMEOUT_S)).node
        # The last step leaves the old supervisor under a new agent.
        for upgraded, old in (("federation", "east"), ("east", node), (node, node)):
            federation.upgrade(upgraded)
            with pytest.raises(IntertieError, match=f"{old} has version 0.5"):
                await client.update_task(name, {"run.timeout": "9h"}, wait_s=TIMEOUT_S)
        await client.cancel_task(name)
        await User(client).wait(await client.get_task(name), TIMEOUT_S)
        federation.replace_supervisor(node)


def test_version_0_6_0_works_beside_this_one(federation: MixedFederation) -> None:
    federation.start_old(PREVIOUS_COMMIT)
    spec = "{name: fit, run: {command: [sh, -c, 'exit ${CODE:-1}']}}"
    (federation.files / "task.yaml").write_text(spec)
    submit = ("submit", "task.yaml", "--wait", "--set")
    correct = ("task", "rerun", "fit", "--failed", "--wait", "--set", "run.env.CODE=0")

    federation.upgrade("west")
    federation.cli(*submit, "placement.only=[west]", "--set", "run.env.CODE=0")
    assert federation.run([*submit, "placement.only=[east]"], old=False).returncode
    assert "has version 0.6.0" in federation.run(correct, old=False).stderr

    federation.upgrade("federation")
    federation.cli(*correct)
    task = json.loads(federation.cli("task", "show", "fit", "-o", "json", old=True))
    assert len(task["runs"]) == 2  # The refused correction has started nothing.
    federation.cli("task", "rerun", "fit", "--wait", old=True)

    # The supervisors stay old. Each rank waits for the file of the other.
    script = "cd $INTERTIE_CHECKPOINT_DIR; touch $INTERTIE_NODE_RANK; "
    script += "until [ -e 0 -a -e 1 ]; do sleep 1; done"
    gang = {"run": {"command": ["sh", "-c", script]}, "gang": {"nodes": 2}}
    (federation.files / "gang.yaml").write_text(json.dumps(gang))
    federation.upgrade("east")
    for agent in ("east-2", "east-1"):
        federation.upgrade(agent)
        federation.cli("submit", "gang.yaml", "--wait")
