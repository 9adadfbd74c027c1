"""Explain what a gang's shared directories do to a rank."""

import asyncio
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from edge_agent.domain.events import ConditionChanged, EventSink, RunKey
from edge_agent.node_disk.directories import Directories
from edge_agent.run_files.contents.shared import shared_entries, sharing_status
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.run_conditions import ConditionKind
from intertie.model.states import FailureClass
from serverlib.model.agent_session import StartRun
from serverlib.rules.failure.diagnosis import LOST_MOUNT

_INTERVAL_S = 2
_WRITABLE_MAPPINGS = (
    (
        re.compile(r"no such device(?! or address)|\bENODEV\b", re.IGNORECASE),
        "it has mapped a shared file that is open for writing, which only rank 0 can do",
        (
            "open the file read-only, use seek and write instead, or give each rank its own file "
            "in $INTERTIE_SCRATCH"
        ),
    ),
    (
        re.compile(r"disk I/O error|SQLITE_IOERR_SHMMAP"),
        "SQLite could not use a shared file; its WAL mode maps one, which only rank 0 can do",
        "use the default journal: PRAGMA journal_mode=DELETE",
    ),
)


def until_lost_mount(stderr: str) -> str:
    """Cut a log after the loss of its mounts. Until the rank is killed, it gets I/O errors."""
    before, found, after = stderr.partition(LOST_MOUNT)
    return before + found + after.partition("\n")[0]


def refused_mapping(line: str, command: StartRun) -> Diagnosis | None:
    """Explain the error line of a writable mapping. The kernel does not report it to us."""
    if not (command.rank and shared_entries(command)):
        return None
    for pattern, summary, action in _WRITABLE_MAPPINGS:
        if pattern.search(line):
            return Diagnosis(
                failure_class=FailureClass.USER,
                confidence=0.8,
                source=EvidenceSource.LOG,
                summary=summary,
                evidence=line,
                action=action,
            )
    return None


@dataclass(eq=False)
class SharedFileMonitor:
    """Posts a condition for each of the `running` ranks that only serves its directories."""

    running: Callable[[], Iterable[StartRun]]
    directories: Directories
    post: EventSink

    async def run(self) -> None:
        """Check the runs until cancelled."""
        while True:
            await asyncio.sleep(_INTERVAL_S)
            for command in [each for each in self.running() if shared_entries(each)]:
                key = RunKey(command.task, command.token)
                status = await asyncio.to_thread(sharing_status, self.directories.for_run(key))
                if status.outlives_command and command.rank == 0:
                    remedy = "to stop them when rank 0 ends, set gang.end_with_rank0"
                    kind = ConditionKind.ONLY_SERVING
                    self.post(ConditionChanged(key=key, kind=kind, detail=remedy))
