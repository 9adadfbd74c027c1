"""What belongs to a task's disk, and from when on. All calls block."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from edge_agent.run_files.directories import RunDirectories
from edge_agent.run_files.results import WorkDirectory
from intertie.model.agent_session import StartRun
from intertie.model.manifest import WORK_PREFIX
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns

_HOME_SETTINGS = frozenset({".aws", ".cache", ".config", ".git-credentials", ".netrc", ".ssh"})
"""The work directory is also HOME. Snapshots reach other operators, and must not carry its keys."""


def exceptions(command: StartRun, work: WorkDirectory) -> Callable[[str, str], bool]:
    """Return a test of whether a prefix and a path below it are no part of the disk."""
    patterns = [each if "/" in each else f"**/{each}" for each in command.checkpoint_ignore]
    ignored = OutputPatterns(patterns, MAX_MATCH_STEPS)
    caches = (path.removeprefix("~/").removesuffix("/") for path in command.execution.caches)
    of_work = {*_HOME_SETTINGS, *work.mounts, *caches}

    def is_exception(prefix: str, path: str) -> bool:
        return (prefix == WORK_PREFIX and path in of_work) or bool(
            patterns and ignored.selects(path)
        )

    return is_exception


def started_ns(command: StartRun, directories: RunDirectories) -> int | None:
    """Return a change time between staging and the program's first write, once there is one."""
    del command
    with suppress(FileNotFoundError):
        return Path(directories.restored).stat().st_ctime_ns
    with suppress(FileNotFoundError):
        return Path(directories.staged).stat().st_ctime_ns
    return 0
