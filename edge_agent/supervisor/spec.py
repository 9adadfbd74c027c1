"""The start and stop requests of the supervisor's protocol, and their strict JSON parsers.

Every value has a limit, and every error names its field. Whether a path or user exists is checked
later, when the process is started.
"""

from typing import Final, NamedTuple

from edge_agent.supervisor.container.spec import ContainerSpec, SharingSpec
from edge_agent.supervisor.protocol import INVALID_ARGUMENT, Body, ProtocolError

MAX_ENV: Final = 4096
MAX_ARGV: Final = 16384
MAX_DIRS: Final = 16
MAX_MS: Final = 400 * 24 * 3600 * 1000
MAX_REASON: Final = 200
MAX_COUNT: Final = 1 << 62
NOTICE_SIGNALS: Final = ("SIGUSR1", "SIGUSR2", "SIGHUP", "SIGINT", "SIGCONT")
WARNINGS_VARIABLE: Final = "INTERTIE_STAGING_WARNINGS"
"""Its value starts the run's standard error."""


class FencingToken(NamedTuple):
    """A fencing token: epoch generation, epoch number and sub-epoch. Newer tokens are higher."""

    generation: int
    n: int
    sub: int

    def __str__(self) -> str:
        return f"{self.generation}.{self.n}.{self.sub}"


class Limits(NamedTuple):
    """Resource limits of a run. None means no limit. `cpu_millis` is in thousandths of a core."""

    memory_bytes: int | None = None
    cpu_millis: int | None = None
    pids: int | None = None
    disk_bytes: int | None = None
    nofile: int | None = None
    survives_oom: bool = False
    """Whether exceeding `memory_bytes` kills only the largest process, instead of the run."""
    writes_to_volume: bool = False
    """Whether a file may be larger than `disk_bytes`, because it may be on another disk."""


class StartSpec(NamedTuple):
    """Everything that the supervisor needs to run one process."""

    run: str
    """`projects/P/tasks/ID/runs/N`; the fence is kept per task."""
    token: FencingToken
    argv: tuple[str, ...]
    env: dict[str, str]
    cwd: str
    stdout: str
    """Base path of the stream's log segments (`logs.py`). It must be new for each token."""
    stderr: str
    log_bytes: int
    """Maximum bytes on disk per stream."""
    uid: int | None = None
    gid: int | None = None
    limits: Limits = Limits()
    timeout_ms: int | None = None
    deadline_boot_ns: int | None = None
    """Boot-clock time at which a `move` run is stopped. Its grace period is capped at T_kill / 2.
    """
    save_ms: int = 0
    """How long before the deadline the run gets SIGTERM. It does not change the time of SIGKILL."""
    grace_ms: int = 10_000
    """Time between SIGTERM and SIGKILL when the run is stopped."""
    control_dir: str | None = None
    """Directory for `notice.json`. INTERTIE_NOTICE_FILE defaults to that file."""
    disk_dirs: tuple[str, ...] = ()
    """Directories that count against `limits.disk_bytes`. Defaults to `cwd`."""
    notice_signal: str | None = None
    """Signal sent to the main process when the notice is written."""
    container: ContainerSpec | None = None
    """The sandbox to run in. `cwd` is then a path inside it."""
    tmp_link: str | None = None
    """Directory that gets a short symbolic link, which becomes the default TMPDIR."""
    masked: tuple[str, ...] = ()
    """Values that are replaced by `***` before the output is written to the logs."""
    cpus: tuple[int, ...] = ()
    """The CPUs that the process starts with as its affinity. Empty means all."""
    groups: tuple[int, ...] = ()
    """Supplementary groups, through which a run without a sandbox opens its devices."""
    sharing: SharingSpec | None = None

    def to_body(self) -> Body:
        """Convert to request fields."""
        return {
            **self._asdict(),
            "container": self.container._asdict() if self.container else None,
            "token": list(self.token),
            "argv": list(self.argv),
            "cpus": list(self.cpus),
            "groups": list(self.groups),
            "disk_dirs": list(self.disk_dirs),
            "limits": self.limits._asdict(),
        }


class StopRequest(NamedTuple):
    """Stop a run: notice now, SIGTERM after `notice_ms`, SIGKILL after `grace_ms` more."""

    run: str
    token: FencingToken
    reason: str
    notice_ms: int = 0
    grace_ms: int | None = None


def task_of(run: str) -> str:
    """Return the task name of a run: the part before `/runs/`."""
    return run.rpartition("/runs/")[0]


def _invalid(field: str, message: str) -> ProtocolError:
    return ProtocolError(INVALID_ARGUMENT, message, field)


def read_text(body: Body, field: str, *, maximum: int = 4096) -> str:
    """Read a non-empty string without NUL."""
    value = body.get(field)
    if not isinstance(value, str) or not value or len(value) > maximum or "\0" in value:
        raise _invalid(field, f"expected a string of 1 to {maximum} characters without NUL")
    return value


def read_optional_text(body: Body, field: str) -> str | None:
    """Read a string, or return None if the field is null or missing."""
    return None if body.get(field) is None else read_text(body, field)


def read_int(body: Body, field: str, *, minimum: int = 0, maximum: int = MAX_COUNT) -> int:
    """Read an integer within bounds. Booleans are rejected."""
    value = body.get(field)
    if type(value) is not int or not minimum <= value <= maximum:
        raise _invalid(field, f"expected an integer from {minimum} to {maximum}")
    return value


def read_optional_int(
    body: Body, field: str, *, minimum: int = 0, maximum: int = MAX_COUNT
) -> int | None:
    """Read an integer within bounds, or return None if the field is null or missing."""
    if body.get(field) is None:
        return None
    return read_int(body, field, minimum=minimum, maximum=maximum)


def read_token(body: Body) -> FencingToken:
    """Read the `token` field: three integers."""
    value = body.get("token")
    if (
        not isinstance(value, list)
        or len(value) != 3
        or not all(type(part) is int and 0 <= part <= MAX_COUNT for part in value)
    ):
        raise _invalid("token", "expected three integers: [generation, n, sub]")
    return FencingToken(*value)


def read_run(body: Body) -> str:
    """Read the `run` field: a task name, `/runs/` and a number."""
    run = read_text(body, "run", maximum=512)
    task, _, number = run.rpartition("/runs/")
    if not task or not number.isascii() or not number.isdigit():
        raise _invalid("run", "expected a run name: projects/P/tasks/ID/runs/N")
    return run


def _path(body: Body, field: str) -> str:
    value = read_text(body, field)
    if not value.startswith("/") or "/../" in f"{value}/":
        raise _invalid(field, "expected an absolute path without ..")
    return value


def _paths(body: Body, field: str) -> tuple[str, ...]:
    value = body.get(field, [])
    if not isinstance(value, list) or len(value) > MAX_DIRS:
        raise _invalid(field, f"expected a list of at most {MAX_DIRS} paths")
    return tuple(_path({field: item}, field) for item in value)


def _argv(body: Body) -> tuple[str, ...]:
    value = body.get("argv")
    if (
        not isinstance(value, list)
        or not 1 <= len(value) <= MAX_ARGV
        or not all(isinstance(item, str) and "\0" not in item for item in value)
        or not value[0]
    ):
        raise _invalid("argv", f"expected 1 to {MAX_ARGV} strings without NUL, the first not empty")
    return tuple(value)


def _env(body: Body) -> dict[str, str]:
    value = body.get("env", {})
    if not isinstance(value, dict) or len(value) > MAX_ENV:
        raise _invalid("env", f"expected an object of at most {MAX_ENV} strings")
    for name, item in value.items():
        if not name or "=" in name or "\0" in name:
            raise _invalid("env", "a name may not be empty nor contain = or NUL")
        if not isinstance(item, str) or "\0" in item:
            raise _invalid(f"env[{name}]", "expected a string without NUL")
    return value


def _masked(body: Body) -> tuple[str, ...]:
    value = body.get("masked", [])
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise _invalid("masked", "expected a list of strings")
    return tuple(value)


def _numbers(body: Body, field: str, maximum: int) -> tuple[int, ...]:
    value = body.get(field, [])
    if not isinstance(value, list):
        raise _invalid(field, "expected a list of numbers")
    return tuple(read_int({field: item}, field, maximum=maximum) for item in value)


def _limits(body: Body) -> Limits:
    value = body.get("limits") or {}
    if not isinstance(value, dict):
        raise _invalid("limits", "expected an object")
    unknown = sorted(set(value) - set(Limits._fields))
    if unknown:
        raise _invalid(
            f"limits.{unknown[0]}", f"unknown limit; expected one of {', '.join(Limits._fields)}"
        )
    try:
        numbers = [read_optional_int(value, name, minimum=1) for name in Limits._fields[:-2]]
        switches = [value.get(name) is True for name in Limits._fields[-2:]]
        return Limits._make([*numbers, *switches])
    except ProtocolError as error:
        raise _invalid(f"limits.{error.field}", error.message) from None


def _sharing(body: Body) -> SharingSpec | None:
    value = body.get("sharing")
    if value is None:
        return None
    if not isinstance(value, list) or len(value) != len(SharingSpec._fields):
        raise _invalid("sharing", f"expected a list of {', '.join(SharingSpec._fields)}")
    return SharingSpec(*value)


def _container(body: Body) -> ContainerSpec | None:
    """Check only the shape. The launcher and the runtime report invalid content."""
    value = body.get("container")
    if value is None:
        return None
    if not isinstance(value, dict) or set(value) != set(ContainerSpec._fields):
        raise _invalid("container", f"expected an object with {', '.join(ContainerSpec._fields)}")
    return ContainerSpec(**value)


def read_start(body: Body) -> StartSpec:
    """Parse a `start` request. Raises ProtocolError (INVALID_ARGUMENT)."""
    unknown = sorted(set(body) - set(StartSpec._fields) - {"id", "op"})
    if unknown:
        raise _invalid(unknown[0], "unknown field of start")
    notice_signal = read_optional_text(body, "notice_signal")
    if notice_signal is not None and notice_signal not in NOTICE_SIGNALS:
        raise _invalid("notice_signal", f"expected one of {', '.join(NOTICE_SIGNALS)}")
    return StartSpec(
        run=read_run(body),
        token=read_token(body),
        argv=_argv(body),
        env=_env(body),
        cwd=_path(body, "cwd"),
        stdout=_path(body, "stdout"),
        stderr=_path(body, "stderr"),
        log_bytes=read_int(body, "log_bytes", minimum=4096),
        uid=read_optional_int(body, "uid", maximum=(1 << 32) - 2),
        gid=read_optional_int(body, "gid", maximum=(1 << 32) - 2),
        limits=_limits(body),
        timeout_ms=read_optional_int(body, "timeout_ms", minimum=1, maximum=MAX_MS),
        deadline_boot_ns=read_optional_int(body, "deadline_boot_ns", minimum=1),
        save_ms=read_int({"save_ms": 0, **body}, "save_ms", maximum=MAX_MS),
        grace_ms=read_int({"grace_ms": 10_000, **body}, "grace_ms", maximum=MAX_MS),
        control_dir=_path(body, "control_dir") if body.get("control_dir") is not None else None,
        disk_dirs=_paths(body, "disk_dirs"),
        notice_signal=notice_signal,
        masked=_masked(body),
        cpus=_numbers(body, "cpus", 65_535),
        groups=_numbers(body, "groups", (1 << 32) - 2),
        container=_container(body),
        sharing=_sharing(body),
        tmp_link=_path(body, "tmp_link") if body.get("tmp_link") is not None else None,
    )


def read_stop(body: Body) -> StopRequest:
    """Parse a `stop` request. Raises ProtocolError (INVALID_ARGUMENT)."""
    return StopRequest(
        run=read_run(body),
        token=read_token(body),
        reason=read_text(body, "reason", maximum=MAX_REASON),
        notice_ms=read_int({"notice_ms": 0, **body}, "notice_ms", maximum=MAX_MS),
        grace_ms=read_optional_int(body, "grace_ms", maximum=MAX_MS),
    )
