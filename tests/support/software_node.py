"""The steps that stage images and Python environments, in the real sandbox."""

import contextlib
import os
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from edge_agent.config import ImageSection, PythonSection, SandboxSection
from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.steps import Prepared, StagingContext
from edge_agent.node_disk.tree_scan import scan_tree
from edge_agent.node_disk.trees import RunTrees, remove_tree
from edge_agent.sandbox.image import resolve
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.software.images import ImageStep
from edge_agent.software.python import PythonStep
from intertie.base.programs import SYSTEM_PATH
from intertie.base.values import changed
from intertie.model.site_network import SiteNetwork
from intertie.model.spec import RunSpec
from intertie.model.token import Epoch, Token
from serverlib.setup.selftest import host_problems
from tests.support.edge_agent import TASK, CoreHarness
from tests.support.python_builds import write_files
from tests.support.registry import (
    entry,
    layer,
)
from tests.support.user_ids import UserIdRanges

MIB = 1 << 20


class SoftwareNode:
    """The staging steps of one agent, with a wheel directory and no package index."""

    def __init__(self, directories: Directories, sandbox: Sandbox) -> None:
        self.directories, self.sandbox = directories, sandbox
        self.wheels = directories.state / "wheels"
        self.wheels.mkdir()
        self.cache = DirectoryCache(directories, 1024 * MIB, "boot")
        self.images: dict[str, Any] = {}
        self.python: dict[str, Any] = {"wheel_dir": str(self.wheels)}
        self.mirrors = {"packages": "none"}
        self.resources: dict[str, Any] = {}
        self._runs = 0

    async def stage(
        self,
        project: str = "vision",
        work: Mapping[str, str] | None = None,
        secret: str = "",
        **fields: Any,
    ) -> Prepared:
        self._runs += 1
        task = f"projects/{project}/tasks/{TASK.rpartition('/')[2]}"
        execution = RunSpec(image_pull_secret="LOGIN" if secret else "", **fields)
        key = RunKey(task, Token(Epoch(1, 1), self._runs))
        run = StagingContext(
            command=changed(
                CoreHarness().command(**self.resources),
                task=task,
                token=key.token,
                execution=execution,
                cache_keys={"run.image": execution.image},
            ),
            directories=RunTrees(self.directories).create(key, 0),
            uid=None,
            progress=lambda _: None,
            secrets={"LOGIN": secret},
        )
        write_files(Path(run.directories.work), work or {})
        self.sandbox.use_site(SiteNetwork(mirrors=dict(self.mirrors)))
        settings = ImageSection(**self.images).as_settings()
        prepared = await ImageStep(settings, self.sandbox, self.cache, {}).prepare(run, Prepared())
        python = PythonSection(**self.python).as_settings()
        return await PythonStep(python, self.sandbox, self.cache, SYSTEM_PATH).prepare(
            run, prepared
        )

    async def shell(self, prepared: Prepared, script: str) -> str:
        """Run a script with what was staged, and return its output."""
        result = await self.sandbox.run_helper(
            ("/bin/sh", "-ec", script),
            mounts=prepared.mounts,
            env={"PATH": ":".join((*prepared.path, SYSTEM_PATH))},
            rootfs=prepared.image.rootfs if prepared.image else None,
            network=False,
        )
        assert result.code == 0, result.stderr
        return result.stdout.decode()

    def end_runs(self) -> None:
        """Remove all runs, so that the cache may evict what they have used."""
        for run in self.directories.runs.iterdir():
            remove_tree(str(run))

    @property
    def cached_mib(self) -> int:
        return scan_tree(self.directories.trees).size // MIB


@contextlib.contextmanager
def software_node() -> Iterator[SoftwareNode]:
    """Yield a node with an empty cache, or skip the test if it has no sandbox."""
    directories = Directories(Path(tempfile.mkdtemp(prefix="it-")), None)
    directories.prepare()
    settings = SandboxSection(allow_egress=["127.0.0.1:1024-65535"]).as_settings()
    user_ids = UserIdRanges()
    uid = user_ids.first_uid("node") if os.geteuid() == 0 else None
    try:
        if problem := host_problems()["images"] or host_problems()["network"]:
            pytest.skip(problem)
        sandbox = Sandbox(settings, directories.sandbox, uid)
        sandbox.limit_helpers("auto", 4_096, 2_000)
        yield SoftwareNode(directories, sandbox)
    finally:
        remove_tree(str(directories.state))
        user_ids.release()


def marker(text: str) -> Any:
    return layer(entry("marker", text.encode()))


def read_marker(prepared: Prepared) -> str:
    assert prepared.image is not None
    return resolve(prepared.image.rootfs, "marker").read_text()
