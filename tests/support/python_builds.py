"""A node that builds Python environments in the real sandbox, and packages to build them from."""

import os
import sys
import tempfile
import zipfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from edge_agent.config import PythonSection, SandboxSection
from edge_agent.domain.events import RunKey
from edge_agent.drivers.container import link_mounts
from edge_agent.drivers.environment import with_activation
from edge_agent.node_disk.directories import INSIDE, Directories, RunDirectories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.steps import Mount, Prepared, StagingContext
from edge_agent.node_disk.trees import RunTrees, remove_tree
from edge_agent.sandbox.limits import HelperLimits
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.software.python import PythonStep
from intertie.base.programs import SYSTEM_PATH
from intertie.base.values import changed
from intertie.formats.run_status import format_status
from intertie.model.pins import PYTHON_FIELD
from intertie.model.site_network import SiteNetwork
from intertie.model.spec import PythonSpec, RunSpec
from intertie.model.token import Epoch, Token
from serverlib.setup.selftest import host_problems
from tests.support.edge_agent import TASK, CoreHarness

_BACKEND = """
import os, pathlib, zipfile

def build_editable(directory, *_, **__):
    pathlib.Path("src/built.py").write_text(pathlib.Path("src/word.py").read_text())
    needs = "".join(f"Requires-Dist: {line}\\n" for line in open("needs").read().split())
    files = {
        "app.pth": os.path.abspath("src"),
        "app-1.dist-info/METADATA": "Metadata-Version: 2.1\\nName: app\\nVersion: 1\\n" + needs,
        "app-1.dist-info/WHEEL": "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n",
        "app-1.dist-info/entry_points.txt": "[console_scripts]\\napp = app:main\\n",
    }
    files["app-1.dist-info/RECORD"] = "".join(
        f"{name},,\\n" for name in (*files, "app-1.dist-info/RECORD")
    )
    with zipfile.ZipFile(directory + "/app-1-py3-none-any.whl", "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)
    return "app-1-py3-none-any.whl"

build_wheel = build_editable
"""


def tiny_project(needs: str, word: str = "first") -> dict[str, str]:
    """Return a project whose command `app` prints a word from its code and from a built file."""
    return {
        "pyproject.toml": 'build-system={requires=[],build-backend="backend",backend-path=["."]}',
        "backend.py": _BACKEND,
        "needs": needs,
        "src/word.py": f"WORD = {word!r}",
        "src/app.py": "import built, word\ndef main(): print(word.WORD, built.WORD)",
    }


def write_files(root: Path, files: Mapping[str, str | bytes]) -> None:
    """Write files and create their directories."""
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content.encode() if isinstance(content, str) else content)


def publish_installed(index: Path, name: str, site: list[str] | None = None) -> None:
    """Put an installed pure-Python package and its dependencies on an index."""
    package = next(iter(metadata.distributions(name=name, path=site or sys.path)))
    (index / name).mkdir(parents=True, exist_ok=True)
    path = index / name / f"{name.replace('-', '_')}-{package.version}-py3-none-any.whl"
    files = [each for each in package.files or () if {"..", "__pycache__"}.isdisjoint(each.parts)]
    with zipfile.ZipFile(path, "w") as wheel:
        for file in files:
            if file.parts[1:] == ("RECORD",):
                wheel.writestr(str(file), "".join(f"{each},,\n" for each in files))
            else:
                wheel.writestr(str(file), file.read_binary())
    for requirement in map(Requirement, package.requires or ()):
        if requirement.marker is None:
            publish_installed(index, requirement.name.lower(), site)


@dataclass(frozen=True)
class BuiltRun:
    """A run whose environment is ready."""

    sandbox: Sandbox
    directories: RunDirectories
    prepared: Prepared
    pin: str = ""

    async def shell(self, script: str, **variables: str) -> str:
        """Run a script in the work directory, and return its output."""
        argv = with_activation(("/bin/sh", "-ec", script), self.prepared)
        env = {**self.prepared.env, "PATH": ":".join((*self.prepared.path, SYSTEM_PATH))}
        env |= variables
        work = self.directories.work
        if self.sandbox.unavailable:
            link_mounts(self.directories, self.prepared)
            env["INTERTIE_WORK_DIR"] = work
            result = await self.sandbox.run_process(argv, limits=HelperLimits(), env=env, cwd=work)
        else:
            mounts = [*self.prepared.mounts, Mount(source=work, target=INSIDE.work, writable=True)]
            result = await self.sandbox.run_helper(
                argv, mounts=mounts, env=env, cwd=INSIDE.work, network=False
            )
        assert result.code == 0, result.stderr.decode()
        return result.stdout.decode()


class BuildNode:
    """The Python step of one agent. `progress` has all texts that it has reported."""

    def __init__(self, directories: Directories, sandbox: Sandbox, index_url: str) -> None:
        self.sandbox = sandbox
        self.progress: list[str] = []
        self._directories = directories
        self.trees = directories.trees
        self._runs = 0
        cache = DirectoryCache(directories, 8 << 30, "boot")
        sandbox.use_site(SiteNetwork(mirrors={"packages": index_url}))
        settings = PythonSection().as_settings()
        self._step = PythonStep(settings, sandbox, cache, SYSTEM_PATH)

    async def build(
        self,
        python: PythonSpec,
        files: Mapping[str, str | bytes],
        env: Mapping[str, str] | None = None,
        project: str = "vision",
        principal: str = "ann",
        pin: str = "",
    ) -> BuiltRun:
        """Stage a new run with these files."""
        self._runs += 1
        task = f"projects/{project}/tasks/{TASK.rpartition('/')[2]}"
        key = RunKey(task, Token(Epoch(1, 1), self._runs))
        execution = RunSpec(python=python, env=dict(env or {}))
        run = StagingContext(
            command=changed(
                CoreHarness().command(memory=1 << 30, disk=1 << 30),
                task=task,
                token=key.token,
                execution=execution,
                principal=principal,
                pins={PYTHON_FIELD: pin},
            ),
            directories=RunTrees(self._directories).create(key, 0),
            uid=self.sandbox.helper_uid,
            progress=lambda progress: self.progress.append(format_status((), progress)),
        )
        write_files(Path(run.directories.work), files)
        for path in Path(run.directories.work).rglob("*"):
            os.chown(path, run.uid or -1, run.uid or -1)
        prepared = await self._step.prepare(run, Prepared())
        return BuiltRun(self.sandbox, run.directories, prepared, run.pins.get(PYTHON_FIELD, ""))


@contextmanager
def build_node(index_url: str, *allow_egress: str) -> Iterator[BuildNode]:
    """Yield a node that reaches the loopback address, or skip the test if it has no sandbox."""
    if problem := host_problems()["network"]:
        pytest.skip(problem)
    directories = Directories(Path(tempfile.mkdtemp(prefix="it-")), None)
    try:
        directories.prepare()
        settings = SandboxSection(
            allow_egress=["127.0.0.1:1024-65535", *allow_egress]
        ).as_settings()
        sandbox = Sandbox(settings, directories.sandbox, 190_000 if os.geteuid() == 0 else None)
        sandbox.limit_helpers("auto", 4_096, 2_000)
        yield BuildNode(directories, sandbox, index_url)
    finally:
        remove_tree(str(directories.state))
