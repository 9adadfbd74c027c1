"""A host of the test bed, and the processes that run on it."""

import ctypes
import json
import logging
import os
import re
import shlex
import signal
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import tomli_w

from intertie.base.programs import SYSTEM_PATH
from tests.support.cgroups import child_cgroups
from tests.support.forked_cli import start_server
from tests.support.waiting import eventually_sync
from tools.environment import ROOT

if TYPE_CHECKING:
    from tests.support.sites.network import Site

DOMAIN = "example.net"
HOME = "/media" if ROOT.is_relative_to("/srv") else "/srv"
"""A private directory is mounted here, so it must not hide the checkout."""
COMMAND_TIMEOUT_S = 240.0
"""Protects against hangs. It is not a performance requirement."""

_log = logging.getLogger(__name__)
"""`pytest --log-cli-level=INFO` shows the commands as they run."""
_SHARED_CPUS = {
    "INTERTIE_AGENT_TELEMETRY__HOST": "false",
    "INTERTIE_AGENT_TELEMETRY__CPU_PROBE": "false",
    "INTERTIE_AGENT_TASK__LOW_WEIGHT": "false",
}
"""The only settings of the bed. Without them, a node would see the load of all hosts as its own."""
_FREQUENT_COMMAND = re.compile(r"intertie (bill|pool|region|status|task (list|logs|show|wait))\b")
"""Tests poll with these, so they use `tests.support.forked_cli`. All others start afresh."""

_BOOT = f"""
mount --bind "$1/home" {HOME}
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /dev/shm
for name in hosts resolv.conf; do
    target=$(readlink -m /etc/$name)
    [ -e "$target" ] || install -D /dev/null "$target"
    mount --bind "$1/$name" "$target"
done
echo "$2" > /proc/sys/kernel/hostname
echo 0 > /proc/sys/net/ipv4/ip_forward
ip link set lo up
"""
_OWN_ETC = """
mkdir "$1/etc" "$1/etc-work"
mount -t overlay -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/etc-work" none /etc
"""
"""A lab adds users, which must not reach this machine."""
_INIT = "echo ready; exec catatonit -P"
# The unit path hides this machine's own units, which would clean /tmp and start its services.
_BARE_INIT = """
case $3 in /opt/*) mkdir -p "$1/disk$3"; mount --bind "$3" "$1/disk$3" ;; esac  # our Python
for path in /opt /usr/local/bin /var/lib /etc/systemd/system; do
    mkdir -p "$1/disk$path"
    mount --rbind "$1/disk$path" $path
done
echo "$2" >/run/hostname; [ ! -e /etc/hostname ] || mount --bind /run/hostname /etc/hostname
touch /run/machine-id; [ ! -e /etc/machine-id ] || mount --bind /run/machine-id /etc/machine-id
for target in sysinit basic multi-user; do echo '[Unit]' >/etc/systemd/system/$target.target; done
mkdir /etc/systemd/system/intertie-.service.d
{
    printf '[Service]\\nStandardOutput=append:%s/units.log\\n' "$1"
    env | sed -n 's/^INTERTIE_/Environment=&/p'
} >/etc/systemd/system/intertie-.service.d/bed.conf
export container=test SYSTEMD_UNIT_PATH=/etc/systemd/system
echo ready
exec /lib/systemd/systemd --system --unit=multi-user.target --log-target=null
"""
_REAL_SLEEP = """\
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>
int clock_nanosleep(int clock, int flags, const void *until, void *left) {
    return syscall(SYS_clock_nanosleep, clock, flags, until, left) ? errno : 0;
}
"""
"""libfaketime 0.9.10 also shifts a monotonic deadline, which makes Python's `time.sleep` fail."""
_ETC_HOSTS = """\
127.0.0.1\tlocalhost
127.0.1.1\t{name}.{domain}\t{name}

::1\tlocalhost ip6-localhost ip6-loopback
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
"""
"""As Debian's installer writes it."""


class Host:
    """A machine on which root runs commands. `Site.add_host` creates one.

    Attributes:
        name: The short host name.
        dns_name: The full name, such as `fed.example.net`.
        address: The IPv4 address of `eth0`, on the site's network.
        home: The host's `HOME`, as the test sees it. Commands start there.
        service: The Intertie service that `tests.support.sites.deployment` started here.
        clock_variables: The assignments with which `shift_clock` gives a process its date.
    """

    service: "HostProcess"

    def __init__(self, stack: ExitStack, site: "Site", name: str, environment: Path | None) -> None:
        self._is_bare = environment is None
        self.site = site
        self.name = name
        self.dns_name = f"{name}.{DOMAIN}"
        self.address = ""
        self.directory = site.bed.directory / name
        self.processes: list[HostProcess] = []
        self._children: list[subprocess.Popen[str]] = []
        self.clock_variables: tuple[str, ...] = ()
        self._variables = {
            "HOME": HOME,
            "USER": "root",
            "LANG": "C.UTF-8",
            "PATH": f"{environment}/bin:{SYSTEM_PATH}" if environment else SYSTEM_PATH,
            **_SHARED_CPUS,
        }
        (self.directory / "home").mkdir(parents=True)
        (self.directory / "hosts").write_text(_ETC_HOSTS.format(name=name, domain=DOMAIN))
        resolver = f"search {DOMAIN}\nnameserver {site.router.address}\n"
        (self.directory / "resolv.conf").write_text(resolver)
        self._cgroups = stack.enter_context(child_cgroups(f"{site.bed.directory.name}-{name}"))
        script = _OWN_ETC + _BOOT + _BARE_INIT if self._is_bare else _BOOT + _INIT
        arguments = (str(self.directory), name, sys.base_prefix)
        boot = self._cgroups.unshare("sh", "-ec", script, "sh", *arguments)
        self._unshare = stack.enter_context(
            subprocess.Popen(boot, stdout=subprocess.PIPE, env=self._variables)
        )
        stack.callback(self.power_off)
        assert self._unshare.stdout is not None
        assert self._unshare.stdout.readline(), f"{name} did not boot"
        parent = self._unshare.pid
        self.pid = int(Path(f"/proc/{parent}/task/{parent}/children").read_text())
        self.home = self.path(HOME)
        if self._is_bare:
            eventually_sync(lambda: self.run("systemctl is-system-running"), every_s=0.2)

    def path(self, path: str) -> Path:
        """Return a path on the host, absolute or relative to its home, as the test sees it."""
        return Path(f"/proc/{self.pid}/root{Path(HOME, path)}")

    def write(self, path: str, content: str) -> None:
        """Write a text file, and create its directory."""
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(content, encoding="utf-8")

    def configure(self, path: str, settings: Mapping[str, object]) -> None:
        """Edit a TOML file. The keys are dotted, such as `sandbox.gang_host_network`."""
        document = tomllib.loads(self.path(path).read_text(encoding="utf-8"))
        for key, value in settings.items():
            *tables, name = key.split(".")
            table = document
            for each in tables:
                table = table.setdefault(each, {})
            table[name] = value
        self.write(path, tomli_w.dumps(document))

    def copy_to(self, other: "Host", path: str, target: str = "") -> None:
        """Copy a file or directory to another host, as `scp -rp` does."""
        subprocess.run(["cp", "-aT", self.path(path), other.path(target or path)], check=True)

    def attempt(
        self, script: str, timeout_s: float = COMMAND_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a Bash script that may fail. It stops at its first failing command."""
        _log.info("%s: %s", self.name, script)
        command = script
        if _FREQUENT_COMMAND.match(script) and not self._is_bare:
            command = self._forked_cli + script.removeprefix("intertie")
        process = self.popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        try:
            stdout, stderr = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired as timeout:
            os.killpg(process.pid, signal.SIGKILL)
            printed = f"{timeout.stdout!r}\n{timeout.stderr!r}"
            raise AssertionError(f"{self.name}: {script} did not finish:\n{printed}") from None
        if process.returncode != 0:
            _log.info("exit code %d: %s", process.returncode, (stdout + stderr)[-2_000:])
        return subprocess.CompletedProcess(script, process.returncode, stdout, stderr)

    def run(self, script: str, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Run a Bash script that must succeed, and return its standard output."""
        done = self.attempt(script, timeout_s)
        assert done.returncode == 0, (
            f"{self.name}: {script} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        )
        return done.stdout

    def json(self, command: str) -> Any:
        """Run a command with `-o json`, and return what it printed."""
        return json.loads(self.run(f"{command} -o json"))

    def start(self, command: str) -> "HostProcess":
        """Start one command in the background."""
        process = HostProcess(self, command, self.directory / f"{len(self.processes)}.log")
        self.processes.append(process)
        process.start()
        return process

    def popen(self, script: str, **streams: Any) -> subprocess.Popen[str]:
        """Start a Bash script with the given `stdin`, `stdout` and `stderr`."""
        assert self._unshare.poll() is None, f"{self.name} is off"
        enter = "".join(f"echo 0 > {path}/cgroup.procs; " for path in self._cgroup_paths())
        namespaces = ("--cgroup", "--ipc", "--mount", "--net", "--uts")
        command = [
            *("sh", "-ec", f'{enter}exec "$@"', "sh"),
            *("nsenter", f"--target={self.pid}", *namespaces),
            *("env", f"--chdir={HOME}", *self.clock_variables),
            *("bash", "-e", "-o", "pipefail", "-c", script),
        ]

        def spawn() -> subprocess.Popen[str]:
            # nsenter would fork to enter the PID namespace, and would not pass on signals.
            with Path(f"/proc/{self.pid}/ns/pid").open("rb") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            return subprocess.Popen(
                command,
                env=self._variables,
                text=True,
                errors="replace",
                start_new_session=True,
                **{"stdin": subprocess.DEVNULL, **streams},
            )

        with ThreadPoolExecutor(1) as thread:
            process = thread.submit(spawn).result()
        self._children.append(process)
        return process

    def listens_on(self, port: int) -> bool:
        """Return whether a process listens on a TCP port."""
        tables = Path(f"/proc/{self.pid}/net").glob("tcp*")
        rows = [line.split() for table in tables for line in table.read_text().splitlines()]
        return any(row[1].endswith(f":{port:04X}") and row[3] == "0A" for row in rows)

    def add_interface(self, network: str) -> str:
        """Connect the host to another network of its site, without a router. Return its address."""
        return self.site.connect(self, network)

    def set_clock_ahead(self, *, days: int) -> None:
        """Shift the date for the commands and units that a bare host starts from now on."""
        self.shift_clock(offset_s=days * 86_400)

    def shift_clock(self, *, offset_s: int) -> None:
        """Like `set_clock_ahead`, but in seconds from the real time, and also into the past."""
        (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
        if not self.path("/run/sleep.so").exists():
            self.run(f"gcc -shared -fPIC -o /run/sleep.so -xc - <<'END'\n{_REAL_SLEEP}END")
        self.clock_variables = (
            f"LD_PRELOAD=/run/sleep.so:{library}",
            f"FAKETIME={offset_s:+}",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        )
        self.run(f"systemctl set-environment {' '.join(self.clock_variables)}")

    def power_off(self) -> None:
        """Kill all processes at once, tasks included, and disconnect the host for good."""
        self._unshare.kill()
        self._unshare.wait()
        for process in self._children:
            process.kill()
            process.wait()
            for stream in filter(None, (process.stdin, process.stdout, process.stderr)):
                stream.close()

    @cached_property
    def _forked_cli(self) -> str:
        def popen(arguments: list[str], **options: Any) -> None:
            self.popen(f"exec python {shlex.join(arguments)}", **options)

        return shlex.join(start_server(self.directory, popen))

    def _cgroup_paths(self) -> list[Path]:
        if self._cgroups.v1:
            return self._cgroups.paths
        # On cgroup v2, an agent moves the processes of the host into a leaf.
        current = Path(f"/proc/{self.pid}/cgroup").read_text().strip().removeprefix("0::")
        return [Path(f"/sys/fs/cgroup{current}")]


class HostProcess:
    """A background command. Its standard output and error go to one log, also after a restart."""

    def __init__(self, host: Host, command: str, log: Path) -> None:
        self.host = host
        self.command = command
        self.ports: tuple[int, ...] = ()
        """`start` waits until the process listens on these ports."""
        self._log = log

    def start(self) -> None:
        """Start the command, or start it again after it has exited."""
        with self._log.open("ab") as log:
            script = f"exec bash -c {shlex.quote(self.command)}"
            self.process = self.host.popen(script, stdout=log, stderr=log)
        self.wait_for_ports(*self.ports)

    def wait_for_ports(self, *ports: int) -> None:
        """Wait until the host listens on TCP ports, now and after each restart."""
        self.ports = ports
        if ports:
            eventually_sync(
                lambda: not self.is_running() or all(map(self.host.listens_on, ports)),
                COMMAND_TIMEOUT_S,
                0.1,
                what=f"the start of {self.command}",
            )
            assert self.is_running(), f"{self.host.name}: {self.command}:\n{self.output()}"

    def is_running(self) -> bool:
        """Return whether the process has not exited."""
        return self.process.poll() is None

    def output(self) -> str:
        """Return all that the command has printed."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def wait(self, timeout_s: float = COMMAND_TIMEOUT_S) -> int:
        """Wait for the process to exit, and return its exit code."""
        return self.process.wait(timeout_s)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal, wait for the process to exit, and return its exit code."""
        self.process.send_signal(number)
        return self.wait()

    def restart(self) -> None:
        """Stop the process and start it again."""
        self.stop()
        self.start()
