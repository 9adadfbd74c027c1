"""A real Slurm cluster with munge on the loopback interface. Starting it needs root.

All daemons and jobs run in PID, mount and UTS namespaces of their own, so that one signal ends them
all. Jobs of the partition `owner` preempt those of `scavenger`, which run as `nobody`.
"""

import contextlib
import os
import secrets
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from devcluster.ports import free_ports
from tests.support.waiting import eventually_sync
from tools.environment import ROOT, SLURM_PROGRAMS, install_debian_packages

NODES = 2
CORES = 2
MEMORY_MIB = 4_096
GPUS = 2
"""Per node. They are only counted; no device files exist."""
KILL_WAIT_S = 30
GRACE_TIME_S = 20
"""The GraceTime of the partition `graceful`, which is otherwise like `scavenger`."""
_AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
_EXPOSE = (
    "import pathlib, sys; from tests.support.unprivileged import expose; "
    "expose([pathlib.Path(path).resolve() for path in sys.argv[1:]])"
)

_CONFIG = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={port}
SlurmUser=root
AuthType=auth/munge
AuthInfo=socket={root}/munge.socket
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
StateSaveLocation={root}/state
SlurmdSpoolDir={root}/spool-%n
SlurmctldPidFile={root}/slurmctld.pid
SlurmdPidFile={root}/slurmd-%n.pid
SlurmctldLogFile={root}/slurmctld.log
SlurmdLogFile={root}/slurmd-%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters={resources}
SlurmdParameters=config_overrides
SlurmctldParameters=preempt_send_user_signal
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
KillWait={kill_wait}
ReturnToService=2
MaxJobCount=200000
GresTypes=gpu
{settings}
{nodes}
PartitionName=owner Nodes=ALL PriorityTier=10 PreemptMode=OFF Default=YES
PartitionName=scavenger Nodes=ALL PriorityTier=1 MaxTime=08:00:00
PartitionName=graceful Nodes=ALL PriorityTier=1 GraceTime={grace_time}
PartitionName=private Nodes=ALL AllowGroups=root
"""


@dataclass(frozen=True)
class Slurm:
    """A running cluster whose files are in `root`, and whose processes descend from `pid`."""

    root: Path
    pid: int

    @property
    def wrapper(self) -> list[str]:
        """The prefix that runs a Slurm command as `nobody`."""
        return ["env", f"SLURM_CONF={self.root}/slurm.conf", *_AS_NOBODY]

    def provider(self, **changes: Any) -> dict[str, Any]:
        """Return a `[providers.NAME]` table whose pilots take one whole node each."""
        return {
            "kind": "slurm",
            "partition": "scavenger",
            "cpu": CORES,
            "memory": "2GiB",
            "disk": "2GiB",
            "wrapper": self.wrapper,
            "log_dir": str(self.root / "jobs"),
            "scratch": str(self.root / "jobs"),
            **changes,
        }

    def run(self, *command: str) -> str:
        """Run a Slurm command as the cluster's owner, and return its output."""
        environment = {"PATH": os.environ["PATH"], "SLURM_CONF": str(self.root / "slurm.conf")}
        done = subprocess.run(
            command, env=environment, cwd=self.root, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def sbatch(self, script: str, *options: str) -> str:
        """Submit a job of the owner, and return its ID."""
        arguments = ("--parsable", "--output=/dev/null", *options, f"--wrap={script}")
        return self.run("sbatch", *arguments).strip()

    def jobs(self) -> Mapping[str, str]:
        """Return the state of each job that has not ended, by ID."""
        lines = self.run("squeue", "--all", "--noheader", "--format=%i %T").splitlines()
        return {line.split()[0]: line.split()[1] for line in lines}

    def clear(self) -> None:
        """Kill all jobs."""
        if jobs := self.jobs():
            self.run("scancel", "--quiet", *jobs)
        eventually_sync(lambda: not self.jobs(), 2 * KILL_WAIT_S, 0.2, what="no Slurm job")


@contextlib.contextmanager
def running_slurm(
    nodes: int = NODES,
    *,
    cores: int = CORES,
    counts_memory: bool = True,
    settings: Sequence[str] = (),
    setup: Sequence[str] = (),
) -> Iterator[Slurm]:
    """Install Slurm if it is missing, and run a cluster for the duration of the block.

    Each node claims to have `cores`, and `settings` are further lines of slurm.conf. The shell
    commands of `setup` run in the cluster's namespaces, before its daemons start.
    """
    if os.geteuid() != 0:
        pytest.skip("only root can start a Slurm cluster")
    missing = (names for program, names in SLURM_PROGRAMS.items() if not shutil.which(program))
    install_debian_packages([name for names in missing for name in names])
    root = Path(tempfile.mkdtemp(prefix="slurm-"))
    _write_files(root, nodes, cores, settings, counts_memory=counts_memory)
    script = _start_script(root, nodes, setup)
    unshare = ("unshare", "--pid", "--mount", "--uts", "--fork", "--kill-child", "--mount-proc")
    with (root / "daemons.log").open("wb") as log:
        process = subprocess.Popen(
            ("setpriv", "--pdeathsig=KILL", *unshare, "bash", "-ec", script),
            env={"PATH": os.environ["PATH"], "SLURM_CONF": str(root / "slurm.conf")},
            cwd=ROOT,
            stdout=log,
            stderr=log,
        )
    slurm = Slurm(root, process.pid)

    def is_ready() -> bool:
        assert process.poll() is None, (root / "daemons.log").read_text()
        assert (root / "slurmctld.pid").exists()
        states = slurm.run("sinfo", "--Node", "--noheader", "--partition=owner", "--format=%t")
        assert states.split() == ["idle"] * nodes, (root / "daemons.log").read_text()[-2_000:]
        return True

    try:
        eventually_sync(is_ready, every_s=0.2, what="idle Slurm nodes")
        yield slurm
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(root, ignore_errors=True)


def _write_files(
    root: Path, count: int, cores: int, settings: Sequence[str], *, counts_memory: bool
) -> None:
    root.chmod(0o755)
    (root / "jobs").mkdir()
    (root / "jobs").chmod(0o1777)
    (root / "munge.key").touch(0o600)
    (root / "munge.key").write_bytes(secrets.token_bytes(128))
    port, *node_ports = free_ports(1 + count)
    nodes = "\n".join(
        f"NodeName=n{n} NodeHostname=localhost NodeAddr=127.0.0.1 Port={node_port} "
        f"CPUs={cores} RealMemory={MEMORY_MIB if counts_memory else 1} Gres=gpu:{GPUS}"
        for n, node_port in enumerate(node_ports)
    )
    (root / "slurm.conf").write_text(
        _CONFIG.format(
            resources="CR_Core_Memory\nDefMemPerCPU=64" if counts_memory else "CR_Core",
            root=root,
            port=port,
            nodes=nodes,
            settings="\n".join(settings),
            kill_wait=KILL_WAIT_S,
            grace_time=GRACE_TIME_S,
        )
    )
    (root / "gres.conf").write_text("Name=gpu File=/dev/null\nName=gpu File=/dev/zero\n")


def _start_script(root: Path, nodes: int, setup: Sequence[str]) -> str:
    installation = (sys.base_prefix, sys.prefix, str(ROOT))
    munge = " ".join(f"--{name}-file={root}/munge.{name}" for name in ("key", "pid", "seed", "log"))
    return "\n".join(
        (
            "hostname localhost",  # The daemons listen on the address of the host name.
            shlex.join((sys.executable, "-c", _EXPOSE, *installation)),
            *setup,
            f"cd {root}",
            f"munged --force --socket={root}/munge.socket {munge}",
            "slurmctld -D &",
            *(f"slurmd -D -N n{n} &" for n in range(nodes)),
            "wait",
        )
    )
