"""Gather the evidence about a failed run: device events, the kernel log and the run's output."""

import asyncio
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from edge_agent.containment.cpu_allowance import CpuAllowance
from edge_agent.diagnosis.shared_files import refused_mapping, until_lost_mount
from edge_agent.domain.events import Collect
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.steps import Prepared
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.supervisor.logs import LogReader
from edge_agent.supervisor.masking import mask_text
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model import inputs
from intertie.model.devices import DeviceEvent
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.states import FailureClass
from intertie.tree.reader import RefusedError
from serverlib.logscan.reader import BLOCK_BYTES, excerpt
from serverlib.logscan.rules import load_rules
from serverlib.logscan.scan import LogFinding, last_line, scan, strip_controls
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.diagnosis import Observations, diagnose

_EVENT_DELAY_MS = 1_500
"""Devices are polled, so the event that explains a crash can arrive this much later."""
_STORAGE_ERROR = re.compile(
    r"(\w+: )?(I/O|critical \w+) error, dev (?!loop)[\w-]+, sector \d"
    r"|Buffer I/O error on dev(ice)? (?!loop)|EXT4-fs error \(device (?!loop)"
    r"|XFS \((?!loop)\S+\): .*I/O error|nfs: server \S+ not responding"
    r"|LustreError: (\d+:\d+:\(|\w+-\w+: )"
)
"""Some kernel messages start with a process name, which a task chooses. Each pattern therefore
matches at the start of a message, and needs more than the 15 characters that such a name has."""
_USER_CHANGE = re.compile(
    r"failed switching to|(set(e|re|res)?[ug]id|set (user|group)[ -]?id).{0,60}invalid argument",
    re.IGNORECASE,
)
"""How gosu, su, setpriv and daemons report a user ID that does not exist in their namespace."""
_READ_ONLY = re.compile(r"read-only file system|readonly database", re.IGNORECASE)
_DENIED = re.compile(r"permission denied", re.IGNORECASE)
_SAVE_ADVICE = "save to $INTERTIE_CHECKPOINT_DIR or $INTERTIE_OUTPUT_DIR, which are kept"
_NO_SPACE = re.compile(r"no space left on device|disk quota exceeded", re.IGNORECASE)
_SANDBOX_LIMITS = (
    (
        re.compile(r"sudo: .{0,80}(no new privileges|setuid)|su: must be suid"),
        "it tried to gain privileges, which the sandbox does not allow",
        "use run.image with `run.user: root`",
    ),
    (
        re.compile(r"No module named '?pip'?$|No package installer found"),
        "it called pip, which its Python environment lacks",
        "run that step in run.setup, which adds pip, or list the package in run.python",
    ),
)
"""Output of programs that work on a user's own machine, each with a summary and an action."""
_COMMON_MISTAKES = {
    r"File too large": "raise resources.disk, which also limits sparse files, or reserve less "
    "(LMDB: map_size)",
    r"No module named": "install packages with --requirements FILE or run.python, and upload your "
    "code with run.workdir",
    r"can't open file": "upload the script with run.workdir, and give its path relative to that",
    r"(No such file or directory|Permission denied): '/|[Dd]irectory:? '?/\S* does not exist": (
        f"use relative paths, bring files with run.workdir or data, and {_SAVE_ADVICE}"
    ),
    r"EOF when reading a line": "pass answers as options, because a task has no terminal",
}
"""The action for a program's error, by a pattern of its line."""
_WITHOUT_DEVICES = {
    r"Found no NVIDIA driver|No CUDA GPUs are available": "request a GPU with --gpus 1 or "
    "resources.accelerators"
}


@dataclass(eq=False)
class FailureDiagnoser:
    """Diagnoses runs that have ended. `device_events` returns the events since a UTC time in ms."""

    directories: Directories
    secrets: RunSecrets
    device_events: Callable[[int], Sequence[DeviceEvent]]
    clock: Clock
    rules_file: str

    def __post_init__(self) -> None:
        self._rules = cache(load_rules)
        if self.rules_file:  # Otherwise an agent whose tasks never fail need not compile the rules.
            self._rules(self.rules_file)

    async def diagnose(self, request: Collect) -> Diagnosis:
        """Return why a run failed. Reads its logs in a thread."""
        end, command = request.end, request.command
        if command.devices and Evidence.STOPPED not in request.evidence:
            age_ms = max(0, self.clock.now().utc_ms - end.at_ms)
            await asyncio.sleep(max(0, _EVENT_DELAY_MS - age_ms) / 1000)
        events = self.device_events(request.started_ms)
        seen = Observations(
            exit_code=end.code,
            signal=end.signal,
            at_ms=int(end.at_ms),
            in_gang=command.nodes > 1,
            evidence=request.evidence,
            device_events=tuple(event for event in events if event.device in command.devices),
        )
        secrets: list[str] = []
        with suppress(IntertieError):
            secrets += (self.secrets.get_nowait(command) or {}).values()
        return diagnose(await asyncio.to_thread(self._add_logs, request, seen, secrets))

    def _add_logs(self, request: Collect, seen: Observations, secrets: list[str]) -> Observations:
        directories, rules = self.directories.for_run(request.key), self._rules(self.rules_file)
        logs = (excerpt(_blocks(directories.log(name))) for name in ("stderr", "stdout"))
        # The logs are masked, but removing color codes can join the parts of a highlighted secret.
        stderr, stdout = (mask_text(strip_controls(log), secrets) for log in logs)
        stderr = until_lost_mount(stderr)
        findings: list[LogFinding] = []
        # If the logs are too costly to search, the exit status decides.
        with suppress(RefusedError), CpuAllowance() as cpu:
            findings += filter(None, (scan(log, rules, cpu.pace) for log in (stderr, stdout)))
        best = max(findings, key=lambda finding: finding.confidence, default=None)
        found = best.diagnosis if best else None
        if found is None or found.failure_class in (FailureClass.USER, FailureClass.ENVIRONMENT):
            found = sandbox_limit(stderr) or found
        kinds = (FailureClass.USER, FailureClass.ENVIRONMENT, FailureClass.IO)
        if found is None or found.failure_class in kinds:
            line = found.evidence if found else last_line(stderr)
            found = refused_write(line, request.command, directories.root) or found
            found = volume_error(line, request.command) or found
            found = refused_mapping(line, request.command) or found
        line = found.evidence if found else last_line(stderr)
        if found is None or (found.failure_class is FailureClass.USER and not found.action):
            found = common_mistake(line) or found
        if not request.command.devices:
            found = common_mistake(line, _WITHOUT_DEVICES) or found
        image = Prepared.read(directories).image
        if image is not None and not image.has_owners:
            found = _failed_user_change(stderr) or _failed_user_change(stdout) or found
        return changed(
            seen,
            log=found,
            last_line=last_line(stderr),
            storage_error=storage_error(self.clock.now().utc_ms - request.started_ms),
        )


def sandbox_limit(log: str) -> Diagnosis | None:
    """Explain a log that ends with an error that only the sandbox causes."""
    lines = log[-2000:].splitlines()
    for pattern, summary, action in _SANDBOX_LIMITS:
        if line := next(filter(pattern.search, lines), None):
            return Diagnosis(
                failure_class=FailureClass.USER,
                confidence=0.9,
                source=EvidenceSource.LOG,
                summary=summary,
                evidence=last_line(line),
                action=action,
            )
    return None


def common_mistake(line: str, actions: Mapping[str, str] = _COMMON_MISTAKES) -> Diagnosis | None:
    """Return the fix for an error line that new users often see."""
    for pattern, action in actions.items():
        if re.search(pattern, line):
            return Diagnosis(
                failure_class=FailureClass.USER,
                confidence=0.7,
                source=EvidenceSource.LOG,
                summary="",
                evidence=line,
                action=action,
            )
    return None


def refused_write(line: str, command: StartRun, run_directory: str) -> Diagnosis | None:
    """Explain an error about a path that is read-only by design, so that a retry cannot help.

    Return None if the error may instead come from storage that has turned read-only: a writable
    volume, or the disk of `run_directory`. Blocks.
    """
    items = (*command.data, *command.model_weights)
    named = [
        item
        for item in items
        if re.search(rf"(?<![\w.-]){re.escape(inputs.path_of(item))}(?![\w.-])", line)
    ]
    cached = [
        item
        for item in named or items
        if item.mode in ("", inputs.READ) and not item.uri.startswith(inputs.VOLUME)
    ]
    if not (_READ_ONLY.search(line) or (named and cached and _DENIED.search(line))):
        return None
    may_be_volume = any(item.mode == inputs.WRITE for item in named or items)
    is_copy = bool(named) and all(item.mode == inputs.COPY for item in named)
    if may_be_volume or is_copy or not _accepts_writes(run_directory):
        return None
    action = _SAVE_ADVICE
    if any(not item.uri.startswith(inputs.VOLUME) for item in named or items):
        action = f"set `mode: copy` for the input, or {action}"
    return Diagnosis(
        failure_class=FailureClass.USER,
        confidence=0.9,
        source=EvidenceSource.LOG,
        summary=f"it could not write to a read-only {'input' if named else 'path'}",
        evidence=line,
        action=action,
    )


def volume_error(line: str, command: StartRun) -> Diagnosis | None:
    """Explain an error of a run that writes to a volume.

    The error of a write names no path. The node has its own evidence for its disk and for the
    run's quota, which takes precedence, so what remains is most likely the volume.
    """
    items = [item for item in (*command.data, *command.model_weights) if item.mode == inputs.WRITE]
    volumes = " or ".join(inputs.written_volumes(*items))
    if items and _NO_SPACE.search(line):
        summary = f"the volume {volumes} seems to be full or over its quota"
        action = "delete files there or ask its operator for space, and run intertie task retry"
    elif _DENIED.search(line) and any(inputs.path_of(item) in line for item in items):
        summary = f"the volume {volumes} refused its user"
        action = (
            "use a directory of your own there, or ask its operator to map you to a Unix "
            "account in the project's home region (docs/operate/unix-accounts.md)"
        )
    else:
        return None
    return Diagnosis(
        failure_class=FailureClass.USER,  # Other nodes have the same volume.
        confidence=0.9,
        source=EvidenceSource.LOG,
        summary=summary,
        evidence=line,
        action=action,
    )


def _accepts_writes(directory: str) -> bool:
    """Try to create a file. A failed file system can refuse that although access(2) allows it."""
    with suppress(OSError), tempfile.TemporaryFile(dir=directory):
        return True
    return False


def _failed_user_change(log: str) -> Diagnosis | None:
    line = next(filter(_USER_CHANGE.search, log[-1000:].splitlines()), None)
    if line is None:
        return None
    return Diagnosis(
        failure_class=FailureClass.USER,
        confidence=0.9,
        source=EvidenceSource.LOG,
        summary="it tried to change its user, but an image has only one user ID on this node",
        evidence=last_line(line),
        action="add `requires: [image_users]` to get a root agent, or set run.user",
    )


def _blocks(base: str) -> Iterator[bytes]:
    reader, offset = LogReader(base), 0
    with suppress(OSError):
        while (chunk := reader.read(offset, BLOCK_BYTES)).data:
            offset = chunk.next_offset
            yield chunk.data


def storage_error(within_ms: int, kernel_log: Path = Path("/dev/kmsg")) -> str:
    """Return the first storage error that the kernel logged in the last `within_ms`, or "".

    The result is also empty if the agent may not read the kernel log. The format is in Linux,
    Documentation/ABI/testing/dev-kmsg.
    """
    with suppress(OSError), kernel_log.open("rb", buffering=BLOCK_BYTES) as file:
        os.set_blocking(file.fileno(), False)
        uptime_s = float(Path("/proc/uptime").read_bytes().split()[0])
        for line in file:
            record = re.match(r"\d,\d+,(\d+),[^;]*;(.*)", line.decode(errors="replace"))
            if record is None:
                continue
            at_us, text = record.groups()
            if int(at_us) / 1000 >= uptime_s * 1000 - within_ms and _STORAGE_ERROR.match(text):
                return text
    return ""
