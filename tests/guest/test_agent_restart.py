"""systemd without `DelegateSubgroup=` can start an agent again, whenever the last one has died.

A short program replaces the agent, so that it dies at an exact point. The supervisor is real.
"""

import pytest

from tests.support.guest.image import VENV
from tests.support.guest.machine import Guest
from tests.support.waiting import eventually_sync

RESTART_TIMEOUT_S = 120
AGENT = """
import glob, os, socket, subprocess, sys, time
from pathlib import Path
from edge_agent.drivers.delegation import claim_cgroup
from edge_agent.supervisor import launch

state, case = sys.argv[1:]
if Path(state, "died").exists():
    Path(state, "restarted").touch()
    time.sleep(600)
cgroup = claim_cgroup()
supervisor = subprocess.Popen(launch.command(state, cgroup=cgroup), stderr=subprocess.PIPE)
assert b"cgroup2:cpu,memory,pids" in supervisor.stderr.readline()
if case == "cgroup-removed":
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(launch.socket_path(state))
    # systemd removes empty cgroups, and may be faster than the supervisor notices the death.
    os.rmdir(*glob.glob(f"{cgroup}/intertie-*"))
Path(state, "died").touch()
"""


@pytest.mark.parametrize("case", ["cgroup-removed", "never-connected"])
def test_the_supervisor_does_not_block_the_next_agent(guest: Guest, case: str) -> None:
    state = guest.output("mktemp -d")
    guest.put(f"{state}/agent.py", AGENT)
    settings = "-p Delegate=yes -p KillMode=process -p Restart=always -p RestartSec=3"
    agent = f"{VENV}/bin/python {state}/agent.py {state} {case}"
    guest.run(f"systemd-run --collect --unit {case} {settings} {agent}")

    def has_restarted() -> bool:
        files = guest.output(f"ls {state}").split()
        assert "restarted" in files, files
        return True

    try:
        eventually_sync(has_restarted, RESTART_TIMEOUT_S, 2, what="a second agent")
    finally:
        guest.run(f"systemctl kill --signal=KILL {case}; systemctl stop {case}; rm -r {state}")
