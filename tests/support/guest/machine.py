"""Boot a guest, and run commands in it over SSH."""

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Self

from devcluster.ports import free_ports
from devcluster.processes import start_time
from tests.support.guest.image import RECIPES, X86_64, Recipe, ensure_image
from tests.support.guest.launch import start_qemu, start_user_mode
from tests.support.guest.sources import CHECKOUT, install_script, staged_sources
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

ROOT_USER = "root"
USER = "ann"
"""The ordinary user, with ID 1000. She may use sudo."""
SLOWDOWN = 9
"""How many times slower Python runs under emulation."""
USER_MODE_SLOWDOWN = 4
"""The same for User-mode Linux, with its one CPU."""
TIMEOUT_S = SLOWDOWN * WAIT_TIMEOUT_S
"""Default timeout in the guest."""


class GuestError(Exception):
    """A command in the guest failed, or the guest did not boot."""


class Guest:
    """A running guest. Its disk is a temporary overlay, which survives `reboot` but not `stop`.

    Args:
        directory: The directory on the host that `boot` filled. Several processes can use one
            guest at the same time.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        state = json.loads((directory / "guest.json").read_text(encoding="utf-8"))
        self.recipe = RECIPES[state["recipe"]]
        self.slowdown = USER_MODE_SLOWDOWN if state.get("user_mode") else SLOWDOWN
        self._port = int(state["port"])
        self._pid = int(state["pid"])
        self._started = int(state["started"])

    @classmethod
    def boot(
        cls, recipe: Recipe = X86_64, directory: Path | None = None, *, user_mode: bool = False
    ) -> Self:
        """Build the image if necessary, start a guest, and copy the checkout into it.

        Args:
            recipe: The kind of guest.
            directory: A new directory with a short path, for sockets and the console's log.
            user_mode: Use User-mode Linux instead of QEMU. See `launch.py` for the difference.
        """
        image = ensure_image(recipe)
        if directory is None:
            directory = Path(tempfile.mkdtemp(prefix="guest-"))
        else:
            directory.mkdir(mode=0o700)
        shutil.copy(image.ssh_key, directory / "key")  # A rebuild may delete the image meanwhile.
        (port,) = free_ports(1)
        start = start_user_mode if user_mode else start_qemu
        pid = start(image, directory, port)
        state = {
            "recipe": recipe.name,
            "user_mode": user_mode,
            "port": port,
            "pid": pid,
            "started": start_time(pid),
        }
        (directory / "guest.json").write_text(json.dumps(state), encoding="utf-8")
        guest = cls(directory)
        try:
            guest._wait_booted()
            if not recipe.is_bare:
                guest.sync()
        except BaseException as problem:
            problem.add_note(f"console of the guest:\n{guest.console()}")
            guest.stop()
            raise
        return guest

    @property
    def is_running(self) -> bool:
        return start_time(self._pid) == self._started

    def stop(self) -> None:
        """Cut the power, and delete the disk overlay and the directory."""
        self._disconnect()
        if self.is_running:
            os.kill(self._pid, signal.SIGKILL)
            eventually_sync(lambda: not self.is_running, what="the exit of the guest")
        shutil.rmtree(self.directory)

    def run(
        self,
        script: str,
        *,
        user: str = ROOT_USER,
        desktop: bool = False,
        stdin: bytes = b"",
        check: bool = True,
        timeout_s: float = TIMEOUT_S,
    ) -> subprocess.CompletedProcess[str]:
        """Run a script with `bash -eu` in the user's home directory, and capture its output.

        The commands of one user share one SSH login. `intertie` and `python` are on the PATH.

        Args:
            script: Shell commands. A background process must redirect its output.
            user: `ROOT_USER` or `USER`.
            desktop: Run in a new scope of the user's systemd, as a GNOME or KDE terminal does.
            stdin: The script's standard input.
            check: Raise `GuestError` with the output unless the exit status is 0.
            timeout_s: When to raise `GuestError`. The script then keeps running.
        """
        done = self._execute(script, user, desktop, stdin, timeout_s)
        output = done.stdout.decode(errors="replace")
        errors = done.stderr.decode(errors="replace")
        if check and done.returncode != 0:
            raise GuestError(f"exit status {done.returncode} of: {script}\n{output}{errors}")
        return subprocess.CompletedProcess(script, done.returncode, output, errors)

    def output(self, script: str, *, user: str = ROOT_USER, desktop: bool = False) -> str:
        """Run a script that must succeed, and return its stripped standard output."""
        return self.run(script, user=user, desktop=desktop).stdout.strip()

    def put(
        self, path: str, content: str | bytes, *, user: str = ROOT_USER, mode: int = 0o644
    ) -> None:
        """Write a file and create its parents. A relative path is in the user's home directory."""
        data = content.encode() if isinstance(content, str) else content
        script = f"install -D -m {mode:o} /dev/stdin {shlex.quote(path)}"
        self.run(f"cat | {script}", user=user, stdin=data)

    def put_directory(self, path: str, source: Path) -> None:
        """Make the directory `path` a copy of `source` that root owns and all users can read."""
        self._connect(ROOT_USER)
        *ssh, host = self.ssh_command(ROOT_USER)
        options = ["--recursive", "--times", "--perms", "--chmod=a+rX", "--whole-file", "--delete"]
        copy = ["rsync", *options, "--rsh", shlex.join(ssh), f"{source}/", f"{host}:{path}"]
        subprocess.run(copy, check=True)

    def get(self, path: str, *, user: str = ROOT_USER) -> bytes:
        """Return the content of a file, or raise `GuestError`."""
        done = self._execute(f"cat {shlex.quote(path)}", user, False, b"", TIMEOUT_S)
        if done.returncode != 0:
            raise GuestError(done.stderr.decode(errors="replace"))
        return done.stdout

    def sync(self) -> None:
        """Install the checkout's current sources. Running processes keep their loaded modules."""
        with staged_sources() as sources:
            self.put_directory(CHECKOUT, sources)
        self.run(install_script())

    def forward(self, *ports: int) -> None:
        """Make TCP ports of the host's loopback reachable at 127.0.0.1 in the guest.

        This also holds during a shutdown and after a reboot, except in a bare guest.
        """
        if self.recipe.is_bare:
            self.tunnel("-R", *ports)
            return
        rule = f"add element ip host ports {{ {', '.join(map(str, ports))} }}"
        self.run(f"nft '{rule}'; echo '{rule}' >>/etc/nftables.conf")

    def tunnel(self, direction: str, *ports: int) -> None:
        """Connect the loopbacks through SSH: `-L` leads into the guest, and `-R` out of it."""
        self._connect(ROOT_USER)
        options = [f"{direction}127.0.0.1:{port}:127.0.0.1:{port}" for port in ports]
        subprocess.run(self.ssh_command(ROOT_USER, "-O", "forward", *options), check=True)

    def reboot(self) -> None:
        """Shut down in order with `systemctl reboot`, and wait until the guest is back."""
        before = self._boot_id()
        self.run("systemctl reboot", check=False)  # The connection may close first.

        def is_back() -> bool:
            self._disconnect()
            return self._boot_id() not in ("", before)

        eventually_sync(is_back, 2 * TIMEOUT_S, 2, what="the reboot")
        self._wait_booted()

    def console(self, lines: int = 50) -> str:
        """Return the last lines of the serial console."""
        text = (self.directory / "console.log").read_text(encoding="utf-8", errors="replace")
        return "\n".join(text.splitlines()[-lines:])

    def ssh_command(self, user: str, *options: str) -> list[str]:
        """Return the command that logs in. It uses the user's shared connection if that is open."""
        settings = {
            "ControlPath": self.directory / f"{user}.ssh",
            "IdentityFile": self.directory / "key",
            "IdentitiesOnly": "yes",
            "BatchMode": "yes",
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": os.devnull,
            "LogLevel": "ERROR",
            "ConnectTimeout": 20,
            "KexAlgorithms": "curve25519-sha256",  # The default takes seconds to emulate.
            "Port": self._port,
            "User": user,
        }
        flags = [f"-o{name}={value}" for name, value in settings.items()]
        return ["ssh", "-F", os.devnull, *options, *flags, "127.0.0.1"]

    def _execute(
        self, script: str, user: str, desktop: bool, stdin: bytes, timeout_s: float
    ) -> subprocess.CompletedProcess[bytes]:
        self._connect(user)
        scope = ["systemd-run", "--user", "--scope", "--quiet", "--expand-environment=no"]
        remote = shlex.join([*(scope if desktop else []), "bash", "-euc", script])
        # Files instead of pipes: the shared connection keeps a pipe open after a timeout.
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            status = None
            with contextlib.suppress(subprocess.TimeoutExpired):
                status = subprocess.run(
                    [*self.ssh_command(user), remote],
                    input=stdin,
                    stdout=output,
                    stderr=errors,
                    timeout=timeout_s,
                    check=False,
                ).returncode
            output.seek(0)
            errors.seek(0)
            if status is None:
                text = (output.read() + errors.read()).decode(errors="replace")
                raise GuestError(f"no exit within {timeout_s:g} s of: {script}\n{text}")
            return subprocess.CompletedProcess(script, status, output.read(), errors.read())

    def _connect(self, user: str) -> None:
        """Open the user's shared connection. If that fails, the next command reports why."""
        if not (self.directory / f"{user}.ssh").exists():
            _run_quietly(self.ssh_command(user, "-M", "-N", "-f"))

    def _disconnect(self) -> None:
        for socket in self.directory.glob("*.ssh"):
            _run_quietly(self.ssh_command(socket.stem, "-O", "exit"))
            socket.unlink(missing_ok=True)

    def _boot_id(self) -> str:
        """Return the ID of the current boot, or an empty string if the guest does not answer."""
        if not self.is_running:
            raise GuestError("the guest has exited")
        try:
            return self.run("cat /proc/sys/kernel/random/boot_id", timeout_s=30).stdout
        except GuestError:
            return ""

    def _wait_booted(self) -> None:
        eventually_sync(self._boot_id, TIMEOUT_S, 1, what="an SSH login")
        # Ordinary users cannot log in before the boot is complete.
        self.run("systemctl is-system-running --wait", check=False)


def _run_quietly(command: Sequence[str]) -> None:
    null = subprocess.DEVNULL
    subprocess.run(command, stdin=null, stdout=null, stderr=null, check=False)


def named_directory(name: str) -> Path:
    """Return the directory of a guest that `python -m tests.support.guest start` keeps running."""
    return Path(tempfile.gettempdir()) / f"intertie-guest-{name}"


def running_guest(*, user_mode: bool) -> Iterator[Guest]:
    """Yield the guest that INTERTIE_TEST_GUEST names, or else boot one and stop it afterwards."""
    if name := os.environ.get("INTERTIE_TEST_GUEST"):
        running = Guest(named_directory(name))
        running.sync()
        yield running
        return
    booted = Guest.boot(user_mode=user_mode)
    yield booted
    booted.stop()
