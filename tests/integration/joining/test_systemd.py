"""`--systemd` with a real systemd, which runs as PID 1 in namespaces of its own."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cgroups import child_cgroups
from tests.support.waiting import eventually_sync

SYSTEMD = Path("/lib/systemd/systemd")
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(400),
    pytest.mark.skipif(os.geteuid() != 0 or not SYSTEMD.exists(), reason="needs root and systemd"),
]

# The unit path hides the machine's own units, which would clean /tmp and start its services.
BOOT = f"""
ip link set lo up
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /etc/systemd/system
touch /run/machine-id; [ ! -e /etc/machine-id ] || mount --bind /run/machine-id /etc/machine-id
for target in sysinit basic multi-user; do echo '[Unit]' >/etc/systemd/system/$target.target; done
export container=test SYSTEMD_UNIT_PATH=/etc/systemd/system
exec {SYSTEMD} --system --unit=multi-user.target --log-target=null
"""
TASK = "{run: {command: [sleep, '300']}, resources: {cpu: 0.1, memory: 64MiB, disk: 64MiB}}"


@dataclass(frozen=True)
class Host:
    """A machine with systemd. `pid` is the process that created its namespaces."""

    pid: int
    home: Path

    def run(self, *command: str) -> str:
        init = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().strip()
        done = subprocess.run(
            ["nsenter", "--all", "--target", init, f"--wdns={self.home}", *command],
            env={"PATH": os.environ["PATH"], "HOME": str(self.home)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def cli(self, arguments: str, *more: str) -> str:
        command = (sys.executable, "-m", "intertie.cli", "--retry-timeout=60s")
        return self.run(*command, *arguments.split(), *more)

    def main_pid(self, unit: str) -> str:
        return self.run("systemctl", "show", "--value", "--property=MainPID", unit)


@pytest.fixture
def host() -> Iterator[Host]:
    with tempfile.TemporaryDirectory() as home, child_cgroups("systemd") as cgroups:
        Path(home).chmod(0o755)
        with subprocess.Popen(cgroups.unshare("sh", "-ec", BOOT)) as process:
            try:
                started = Host(process.pid, Path(home))
                eventually_sync(lambda: started.run("systemctl", "is-system-running"), every_s=0.2)
                yield started
            finally:
                process.kill()


def test_three_commands_install_units_that_recover_and_keep_tasks_running(host: Host) -> None:
    place = "--host localhost --jurisdiction DE --systemd"
    host.cli(f"server federation init {place} --currency EUR --dir", "the 100% $federation")
    token = host.cli("admin token create --role region --region eu --pre-approved -o name")
    host.cli(f"join {token} --endpoint localhost:7444 {place} --dir eu --lend 100% --free")
    token = host.cli("admin token create --role node -o name")
    host.cli(f"join {token} --endpoint localhost:7172 --node n1 --dir n1 --systemd")
    units = ["intertie-federation-fed-1", "intertie-regional-eu", "intertie-agent-n1"]
    assert host.run("systemctl", "is-enabled", *units).split() == ["enabled"] * 3

    after = host.run("systemctl", "show", "--value", "--property=After", units[2])
    assert f"{units[1]}.service" in after.split(), "the region must outlive the agent's drain"

    token = host.cli(
        "--context root admin token create --role client --project vision --name ann -o name"
    )
    host.cli(f"join {token} --endpoint localhost:7444")
    (host.home / "task.yaml").write_text(TASK)
    task = host.cli("submit task.yaml -o name")
    sleeper = eventually_sync(lambda: host.run("pgrep", "-x", "sleep"), 120, 0.5)

    # systemd 239 does not know this setting. The tests in a guest restart with it.
    host.run("sed", "-i", "/^RestartKillSignal/d", f"/etc/systemd/system/{units[2]}.service")
    host.run("systemctl", "daemon-reload")
    before = [host.main_pid(unit) for unit in units]
    host.run("kill", "-KILL", *before[:2])
    host.run("systemctl", "restart", units[2])
    eventually_sync(lambda: not {host.main_pid(u) for u in units} & {"0", *before}, every_s=0.5)
    assert host.run("pgrep", "-x", "sleep") == sleeper

    host.cli("server backup save eu.tar --config eu/config.toml --allow-unencrypted")
    host.run("systemctl", "disable", "--now", units[1])
    host.run("rm", "-r", "eu", f"/etc/systemd/system/{units[1]}.service")
    host.cli("server backup restore eu.tar --dir eu-restored --systemd")
    assert host.run("systemctl", "is-enabled", units[1]) == "enabled"
    host.cli("admin confirm-restore --yes")
    host.cli("auth context use ann")
    host.cli(f"task cancel {task}")

    def is_cancelled() -> bool:
        return "CANCELLED" in json.loads(host.cli(f"task show {task} -o json"))["state"]

    eventually_sync(is_cancelled, 120, 1.0)

    task = host.cli("submit task.yaml -o name")
    eventually_sync(lambda: host.run("pgrep", "-x", "sleep"), 120, 0.5)
    host.run("systemctl", "stop", units[2])
    assert host.run("systemctl", "show", "--value", "--property=Result", units[2]) == "success"
    eventually_sync(lambda: "PREEMPTED" in host.cli(f"task show {task} -o json"), 30, 1.0)
