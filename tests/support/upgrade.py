"""Install an earlier commit beside the working tree, and replace its processes one by one."""

import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.support.cluster import RealCluster
from tools.environment import ROOT

RELEASE_0_6_1 = "eca36288f203bd1a370880ef49c7a85b7251cc65"
OLD_COMMIT = "6cf731121f8e30817868a3a91be8d3f9610711aa"
"""Release 0.7.0, from which an upgrade is tested."""

TIMEOUT_S = 120
PLAN = """
federation = "east"
region = [
    {id = "east", jurisdiction = "DE/DE-BE", coordinates = [52.5, 13.4], agents = 2},
    {id = "west", jurisdiction = "DE/DE-NW", coordinates = [50.9, 7.0], agents = 1},
]
rtt = [{between = ["east", "west"], ms = 10, source = "assumed"}]
"""
START = """
import sys
from pathlib import Path
from devcluster.plan import read_plan
from tests.support.cluster import RealCluster

cluster = RealCluster(Path(sys.argv[1]))
plan = read_plan(Path(sys.argv[2]))
cluster.describe(plan=plan)
cluster.simulate_gpus("H100:1")
cluster.change("federation", "timing", lease="10m", unknown_after="30s")
for region in cluster.description.regions:
    cluster.change(region, "timing", agent_lease="90s", unknown_after="30s")
cluster.up(plan=plan)
"""
"""The old code writes every identity and configuration file. Its timeouts outlast a restart."""
RECORD_IMPORTS = """
import os, sys

def record(event, arguments):
    path = getattr(arguments[0], "co_filename", "") if event == "exec" else ""
    if path.startswith({packages!r}):
        with open(f"{directory}/{{os.getpid()}}", "a") as file:
            print(path, file=file)

if {{"federation", "regional", "edge_agent"}} & set(sys.orig_argv):
    sys.addaudithook(record)
"""
"""Makes each old service record the files of Intertie that it executes, from either tree."""
PACKAGES = (
    "client",
    "serverlib",
    "federation",
    "regional",
    "edge_agent",
    "servercli",
    "twin",
    "devcluster",
)


class MixedFederation:
    """The regions east (two nodes) and west (one node). Each node has one simulated GPU."""

    def __init__(self, cluster: RealCluster, directory: Path) -> None:
        self.cluster = cluster
        self.files = cluster.layout.root / "files"
        """The working directory of clients. Tasks can read and write it."""
        self._directory = directory
        self._source = directory / "source"
        self._imports = directory / "imports"
        self._old_python = str(directory / "venv/bin/python")

    def start_old(self, commit: str) -> None:
        """Install and start the old version, or skip the test if git does not have it."""
        self.install(commit)
        plan = self._directory / "plan.toml"
        plan.write_text(PLAN)
        command = [self._old_python, "-c", START, str(self.cluster.layout.root), str(plan)]
        subprocess.run(command, cwd=self._source, check=True)

    def install(self, commit: str) -> None:
        """Install the old version without starting it, which is enough for its client."""
        # `git archive` refuses a path that the commit lacks, and 0.6 has no `servercli`.
        listing = ["git", "ls-tree", "--name-only", commit, *PACKAGES]
        packages = subprocess.run(listing, cwd=ROOT, capture_output=True, text=True, check=False)
        command = ["git", "archive", commit, *packages.stdout.split(), "tests/support"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if archive.returncode:
            query = ["git", "rev-parse", "--is-shallow-repository"]
            is_shallow = subprocess.run(query, cwd=ROOT, capture_output=True, check=False).stdout
            assert is_shallow != b"false\n", archive.stderr.decode()
            pytest.skip(
                f"needs commit {commit[:8]}, which a shallow clone or an export lacks "
                f"(git fetch --unshallow): {archive.stderr.decode().strip()}"
            )
        self._source.mkdir()
        subprocess.run(["tar", "-x"], cwd=self._source, input=archive.stdout, check=True)
        self._install_source()

    def install_changed(self, change: Callable[[Path], None]) -> None:
        """Install a copy of the working tree instead, after `change` has edited it."""
        ignore = shutil.ignore_patterns("__pycache__", "*.egg-info", "build")
        for name in (*PACKAGES, "proto"):
            shutil.copytree(ROOT / name, self._source / name, ignore=ignore)
        change(self._source)
        self._install_source()

    def beside(self) -> "MixedFederation":
        """Return the same federation, with a directory in which to install a third version."""
        (self._directory / "beside").mkdir()
        return MixedFederation(self.cluster, self._directory / "beside")

    def _install_source(self) -> None:
        venv.create(self._directory / "venv", symlinks=True)
        (site,) = self._directory.glob("venv/lib/*/site-packages")
        # Without its own metadata, the old code would report the version of the working tree.
        project = tomllib.loads((self._source / "client/pyproject.toml").read_text())["project"]
        (site / "intertie.dist-info").mkdir()
        metadata = f"Name: intertie\nVersion: {project['version']}\n"
        (site / "intertie.dist-info/METADATA").write_text(metadata)
        self._imports.mkdir()
        packages = tuple(f"{tree / name}/" for tree in (ROOT, self._source) for name in PACKAGES)
        recorder = RECORD_IMPORTS.format(packages=packages, directory=self._imports)
        (site / "record_imports.py").write_text(recorder)
        # Python reads no .pth files in these directories, so only the dependencies are shared.
        paths = (self._source, self._source / "client", sysconfig.get_path("purelib"))
        (site / "old.pth").write_text("\n".join([*map(str, paths), "import record_imports"]))
        compile_all = [self._old_python, "-m", "compileall", "-q", str(self._source)]
        subprocess.run(compile_all, check=True)
        self.files.mkdir(exist_ok=True)
        self.files.chmod(0o777)

    def upgrade(self, name: str, to: "MixedFederation | None" = None) -> None:
        """Check that a service has run only old code, and restart it with the new code.

        That is the working tree, or else the version that `to` has installed.
        """
        processes = self.cluster.processes
        old = processes.alive()[name]
        executed = (self._imports / str(old.pid)).read_text().splitlines()
        assert len(executed) > 100
        assert all(Path(path).is_relative_to(self._source) for path in executed)
        arguments = _command_line(old.pid)
        module = arguments[arguments.index("-m") + 1]
        processes.stop(name)
        command = self.command(name, module) if to is None else to.command(name, module, old=True)
        processes.wait_healthy(processes.start(name, command, old.health))

    def command(self, name: str, module: str, *, old: bool = False) -> list[str]:
        """Return the command that runs a service with the old or the new code."""
        python = self._old_python if old else sys.executable
        # Without -P, the working directory would provide the code of the working tree.
        return [python, "-P", "-m", module, "--config", str(self.cluster.layout.config(name))]

    def cli(self, *arguments: str, old: bool = False) -> str:
        """Run the old or the new `intertie` command, which must succeed, and return its output."""
        result = self.run(arguments, old=old)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def run(self, arguments: Sequence[str], *, old: bool) -> subprocess.CompletedProcess[str]:
        """Run the old or the new `intertie` command, which may fail."""
        env = {**os.environ, "INTERTIE_CONFIG": str(self.cluster.layout.context_file)}
        if old:
            env.pop("PYTHONPATH", None)  # It could name the new code.
        return subprocess.run(
            [self._old_python if old else sys.executable, "-m", "intertie.cli", *arguments],
            env=env,
            cwd=self.files,
            input="",
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )


def _command_line(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
