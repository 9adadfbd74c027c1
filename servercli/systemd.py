"""Install, start and remove the systemd unit of a federation replica, a region or an agent.

root gets a system unit, and any other user gets a user unit. See systemd.service(5).
"""

import getpass
import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, get_args

from intertie.base import lookup
from intertie.base.programs import intertie_command, python_variables
from intertie.errors import Reason, error
from intertie.identity.files import write_private
from serverlib.model.shutdown import AGENT_SLICE, DRAIN_SIGNAL, SERVING_STATUS, stop_timeout_s

Service = Literal["federation", "regional", "agent"]
"""The services in the order in which they start. They stop in the reverse order."""
TimerJob = Literal["backup", "renew", "upgrade"]

_START_TIMEOUT_S = 600
_STABLE_S = 5
_REPEAT = "Repeat the command in a login of the user who installed the unit."
_AGENT_NEEDS = "remote-fs.target nvidia-persistenced.service nvidia-fabricmanager.service"
_SERVER_SETTINGS = ("LimitNOFILE=65536", "UMask=0077")
_AGENT_SETTINGS = (
    "LimitNOFILE=65536",
    f"Slice={AGENT_SLICE}",
    "# The supervisor and the tasks keep running while the agent restarts.",
    "KillMode=process",
    "# The supervisor creates a cgroup for each run, and a run may exceed its memory limit.",
    "Delegate=yes",
    "# systemd before version 254 ignores this line, and the agent then moves itself.",
    "DelegateSubgroup=intertie",
    "# RDMA needs locked memory. The memory limit of each run still applies.",
    "LimitMEMLOCK=infinity",
    "OOMPolicy=continue",
    "TasksMax=infinity",
)


def unit_text(
    service: Service, config: Path, *, is_system: bool, installed: Sequence[str] = ()
) -> str:
    """Return a unit that runs the service with this Python and restarts it when it exits.

    `installed` has the file names of the other units of Intertie on this host.
    """
    command = (*intertie_command(), *_serve_arguments(service, config.absolute()))
    lines = (
        "[Unit]",
        f"Description=Intertie {service}",
        "Wants=network-online.target",
        "After=network-online.target time-sync.target",
        *_ordering(service, installed),
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        "Type=exec",
        f"ExecStart={' '.join(quote(word) for word in command)}",
        *(f"Environment={quote('='.join(pair))}" for pair in python_variables().items()),
        "NotifyAccess=main",
        "Restart=always",
        "RestartSec=2",
        *(_agent_stop_settings(is_system=is_system) if service == "agent" else ()),
        *(_AGENT_SETTINGS if service == "agent" else _SERVER_SETTINGS),
        "",
        "[Install]",
        f"WantedBy={'multi-user' if is_system else 'default'}.target",
    )
    return "\n".join(lines) + "\n"


def slice_text(cores: int) -> str:
    """Return the slice in which agents and their tasks yield to the rest of a host.

    Logins and services have the weight 100. When they use every core, the slice gets 5% of a small
    host, or about 0.4 cores of a larger one. An idle slice would starve the agent.
    """
    weight = min(5, max(1, 40 // cores))
    lines = (
        "[Unit]",
        "Description=Intertie agents and their tasks",
        "",
        "[Slice]",
        f"CPUWeight={weight}",
        "IOWeight=5",
    )
    return "\n".join(lines) + "\n"


def _serve_arguments(service: Service, config: Path) -> tuple[str, ...]:
    group = "region" if service == "regional" else service
    return ("server", group, "serve", "--config", str(config))


def _agent_stop_settings(*, is_system: bool) -> tuple[str, ...]:
    """Return the settings that tell a stop from a restart (systemd.kill(5), since systemd 244)."""
    return (
        "# A stop or a shutdown drains the node. A restart leaves its tasks running.",
        f"KillSignal={DRAIN_SIGNAL}",
        "RestartKillSignal=SIGTERM",
        f"TimeoutStopSec={stop_timeout_s(is_root=is_system)}",
    )


def _ordering(service: Service, installed: Sequence[str]) -> list[str]:
    """Return the lines that keep a region, volumes and drivers available for an agent's tasks.

    A unit cannot name others by a pattern, so the one that is installed later names the earlier.
    """
    order = get_args(Service)
    lines = [f"After={_AGENT_NEEDS}"] if service == "agent" else []
    for unit in sorted(installed):
        other = unit.split("-")[1]
        if other in order and other != service:
            relation = "After" if order.index(other) < order.index(service) else "Before"
            lines.append(f"{relation}={unit}")
    return lines


def require_systemd(remedy: str = "") -> None:
    """Raise CONFIG_INVALID unless this user can manage units. Call it before any change."""
    _systemctl("show", "--property=Version", remedy=remedy)


def start_hint(service: Service, config: Path) -> list[str]:
    """Return the line that shows the user how to start the service without systemd."""
    return [f"next: intertie {' '.join(_serve_arguments(service, config))}"]


def restart_hint(service: Service, name: str, config: Path) -> list[str]:
    """Return the line that shows the user how to apply a changed configuration."""
    unit = _unit_path(service, name)
    if lookup.exists(unit):
        return [f"next: systemctl {'' if os.geteuid() == 0 else '--user '}restart {unit.name}"]
    return [f"next: restart `intertie {' '.join(_serve_arguments(service, config))}`"]


def _unit_directory() -> Path:
    home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    return Path("/etc/systemd/system") if os.geteuid() == 0 else home / "systemd" / "user"


def _unit_path(service: Service, name: str) -> Path:
    return _unit_directory() / f"intertie-{service}-{name}.service"


def install_unit(service: Service, name: str, config: Path) -> list[str]:
    """Write, enable and start the unit `intertie-SERVICE-NAME`, and return lines for the user.

    An existing unit is replaced. Local changes belong in a drop-in file (`systemctl edit`).
    """
    is_system = os.geteuid() == 0
    unit = _unit_path(service, name)
    directory = unit.parent
    installed = [path.name for path in directory.glob("intertie-*-*.service")]
    text = unit_text(service, config, is_system=is_system, installed=installed)
    write_unit_file(unit, text)
    if service == "agent":
        (directory / AGENT_SLICE).write_text(slice_text(os.cpu_count() or 1), encoding="utf-8")
    _systemctl("daemon-reload")
    _systemctl("enable", unit.name)
    _systemctl("restart", unit.name)
    lines = [
        f"installed and started {unit}",
        f"its log: journalctl {'--unit' if is_system else '--user-unit'} {unit.name}",
    ]
    if not is_system:
        lines.append(f"to run it without a login: sudo loginctl enable-linger {getpass.getuser()}")
    return lines


def drop_in_path(service: Service, name: str, topic: str) -> Path:
    """Return the path of a file with settings that outlast `install_unit`."""
    return Path(f"{_unit_path(service, name)}.d", f"{topic}.conf")


def write_unit_file(path: Path, text: str) -> None:
    """Replace a unit or a drop-in file atomically. systemd takes an empty unit as masked."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private(path, text.encode())
    path.chmod(0o644)


def timer_name(job: TimerJob, name: str) -> str:
    """Return the name of the timer and the service that run a job for a region or a node."""
    return f"intertie-{job}-{name}"


def install_timer(
    name: str, arguments: Sequence[str], schedule: Sequence[str], settings: Sequence[str] = ()
) -> None:
    """Run `intertie ARGUMENTS` regularly. Raises CONFIG_INVALID.

    `schedule` has lines of systemd.timer(5), and `settings` has lines of systemd.service(5).
    """
    service = (
        *("[Unit]", "Wants=network-online.target", "After=network-online.target remote-fs.target"),
        *("", "[Service]", "Type=oneshot"),
        f"ExecStart={' '.join(map(quote, (*intertie_command(), *arguments)))}",
        *(f"Environment={quote('='.join(pair))}" for pair in python_variables().items()),
        *settings,
    )
    timer = ("[Timer]", *schedule, "", "[Install]", "WantedBy=timers.target")
    for suffix, lines in (("service", service), ("timer", timer)):
        write_unit_file(_unit_directory() / f"{name}.{suffix}", "\n".join(lines) + "\n")
    _systemctl("enable", "--now", f"{name}.timer", remedy=_REPEAT)


def remove_timer(name: str) -> None:
    """Undo `install_timer`, if the timer exists. Raises CONFIG_INVALID."""
    timer = _unit_directory() / f"{name}.timer"
    for unit in filter(lookup.exists, (timer, timer.with_suffix(".service"))):
        stop_unit(unit)
        remove_unit(unit)


def configs_of(service: Service) -> list[Path]:
    """Return the configuration files of this user's units of a service."""
    commands = map(_command_of, sorted(_unit_directory().glob(f"intertie-{service}-*.service")))
    return [Path(words[words.index("--config") + 1]) for words in commands if "--config" in words]


def _command_of(unit: Path) -> list[str]:
    text = unit.read_text(encoding="utf-8").replace("%%", "%").replace("$$", "$")
    return shlex.split(" ".join(re.findall(r"^ExecStart=(.*)", text, re.MULTILINE)))


def units_of(config: Path) -> list[Path]:
    """Return the files of this user's units whose command names a configuration or a program."""
    units = []
    for unit in sorted(_unit_directory().glob("intertie-*-*.service")):
        words = _command_of(unit) if unit.name.split("-")[1] not in get_args(TimerJob) else []
        if any(word.startswith("/") and Path(word).resolve() == config.resolve() for word in words):
            units.append(unit)
    return units


def running_units(program: Path) -> list[Path]:
    """Return this user's units of a program in their starting order, without stopped ones."""
    units = [
        unit
        for service in get_args(Service)
        for unit in units_of(program)
        if unit.name.startswith(f"intertie-{service}-")
    ]
    return [unit for unit in units if _state(unit)["ActiveState"] in ("active", "activating")]


def restart_and_wait(unit: Path) -> None:
    """Restart a unit, and wait until its service has served for a few seconds.

    Raises:
        IntertieError: WRONG_STATE if it exits or takes too long; CONFIG_INVALID from systemctl.
    """
    _systemctl("restart", unit.name, remedy=_REPEAT)
    _wait_until_serving(unit, _STABLE_S)


def ensure_running(service: Service, name: str, config: Path) -> None:
    """Install a service's unit unless it runs, and wait. Raises as `restart_and_wait` does."""
    if any(_state(unit)["ActiveState"] == "active" for unit in units_of(config)):
        _systemctl("enable", "--no-reload", _unit_path(service, name).name, remedy=_REPEAT)
    else:
        install_unit(service, name, config)
    wait_until_started(service, name)


def wait_until_started(service: Service, name: str) -> None:
    """Wait until the service of a unit serves. Raises as `restart_and_wait` does."""
    _wait_until_serving(_unit_path(service, name), 1)


def check_unit_is_free(service: Service, name: str, config: Path) -> None:
    """Raise ALREADY_EXISTS if the service's unit exists with another configuration."""
    unit = _unit_path(service, name)
    if lookup.exists(unit) and unit not in units_of(config):
        message = f"{unit} belongs to a service in another directory."
        remedy = "Use that directory, or remove it with `intertie server uninstall`."
        raise error(Reason.ALREADY_EXISTS, message, remedy=remedy)


def _wait_until_serving(unit: Path, stable_s: int) -> None:
    pid = _state(unit)["MainPID"]
    served_s = 0
    for _ in range(_START_TIMEOUT_S):
        time.sleep(1)
        state = _state(unit)
        if pid == "0" or state["MainPID"] != pid:
            break
        if state["StatusText"] == SERVING_STATUS:
            served_s += 1
        if served_s == stable_s:
            return
    option = "--unit" if os.geteuid() == 0 else "--user-unit"
    message = f"{unit.name} did not start; see `journalctl {option} {unit.name}`."
    raise error(Reason.WRONG_STATE, message)


def _state(unit: Path) -> dict[str, str]:
    properties = "--property=ActiveState,MainPID,StatusText"
    lines = _systemctl("show", properties, unit.name, remedy=_REPEAT).splitlines()
    return dict(line.split("=", 1) for line in lines)


def stop_unit(unit: Path) -> None:
    """Stop a unit and wait for it, which drains an agent. Raises CONFIG_INVALID."""
    _systemctl("stop", unit.name, remedy=_REPEAT)


def remove_unit(unit: Path) -> None:
    """Delete a stopped unit, and with the last agent also its slice. Raises CONFIG_INVALID."""
    files = [unit]
    if list(unit.parent.glob("intertie-agent-*.service")) == [unit]:
        for shared in unit.parent.glob(AGENT_SLICE):
            stop_unit(shared)
            files.insert(0, shared)
    _systemctl("disable", "--no-reload", unit.name, remedy=_REPEAT)
    # Unlike a name, a pattern may match no loaded unit.
    _systemctl("reset-failed", f"{unit.name}*", remedy=_REPEAT)
    for file in files:
        _systemctl("revert", "--no-reload", file.name, remedy=_REPEAT)  # removes drop-in files
        file.unlink()
    _systemctl("daemon-reload", remedy=_REPEAT)


def quote(word: str) -> str:
    """Quote a word of a command line (systemd.syntax(7)), so that nothing in it is expanded."""
    for special, escaped in (("\\", "\\\\"), ('"', '\\"'), ("\n", "\\n"), ("%", "%%"), ("$", "$$")):
        word = word.replace(special, escaped)
    return f'"{word}"'


def _systemctl(*arguments: str, remedy: str = "") -> str:
    command = ["systemctl", *(() if os.geteuid() == 0 else ("--user",)), *arguments]
    problem = "systemctl is not installed"
    if shutil.which("systemctl"):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return done.stdout
        problem = f"`{' '.join(command)}` failed: {' '.join(done.stderr.split())}"
    if remedy:
        raise error(Reason.CONFIG_INVALID, problem, remedy=remedy)
    raise error(
        Reason.CONFIG_INVALID,
        f"--systemd: {problem}",
        remedy="Omit --systemd, and start the service with the command that is then printed.",
    )
