"""Ends a town of the chaos when whoever started it is gone: `ending.py DIRECTORY`.

A test run that is killed cannot tidy up. Its end of our standard input closes all the same.
"""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from intertie.devcluster.cluster import Cluster, supervisor_pids


def end_processes(root: Path) -> None:
    """Kill each process that was started there and still runs, supervisors and so their tasks too."""
    cluster = Cluster(root)
    if not cluster.layout.description_file.exists():
        return
    for process in cluster.processes.alive().values():
        os.kill(process.pid, signal.SIGKILL)
    for agent in cluster.description.agents:
        for pid in supervisor_pids(cluster.layout.process(agent)):
            os.kill(pid, signal.SIGKILL)


def end(directory: Path) -> None:
    """Leave nothing of it: neither processes, nor mounts, nor files."""
    end_processes(directory / "dev")
    for line in Path("/proc/mounts").read_text(encoding="utf-8").splitlines():
        where = line.split()[1]
        if where.startswith(f"{directory}/"):
            subprocess.run(["umount", "--lazy", where], check=False)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.stdin.read()
    end(Path(sys.argv[1]))
