"""Directories of an agent's state directory, and of each run: who owns them, who may enter.

    STATE/            0711   tasks pass through, they do not look
      bin/            0755   fallback commands, last in the PATH of tasks
      link/           0700   journal of runs and samples
      supervisor/         0700   the supervisor's own
      cache/          0700   blobs
      spare/          0700   trees of runs that are ready for use
      runs/NAME/      0711   owned by us, so no task can replace what is in it
        work out checkpoint scratch control     0700, owned by the run's user
        passwd group  0644   mounted over those in /etc
        logs          0700   ours: what the task prints, written by the supervisor

NAME is `<task id>-<token>`. A run's user is its slot's; without the right to change users every run
is ours, and tasks are not kept apart.
"""

import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from edge_agent.domain.events import RunKey
from intertie.errors import Reason, error
from intertie.model.names import TaskName

PASSABLE = 0o711
PRIVATE = 0o700
TASK_DIRECTORIES = ("work", "out", "checkpoint", "scratch", "control")
LOGS = "logs"


@dataclass(frozen=True, slots=True)
class RunDirectories:
    """Where everything of one run is, as absolute paths."""

    root: str

    @property
    def work(self) -> str:
        """The working directory, filled from the task's files."""
        return f"{self.root}/work"

    @property
    def out(self) -> str:
        """Where outputs are expected."""
        return f"{self.root}/out"

    @property
    def checkpoint(self) -> str:
        """Where the task writes checkpoints and finds the one to resume from."""
        return f"{self.root}/checkpoint"

    @property
    def scratch(self) -> str:
        """Temporary files."""
        return f"{self.root}/scratch"

    @property
    def control(self) -> str:
        """Where a notice of a stop appears."""
        return f"{self.root}/control"

    @property
    def restored(self) -> str:
        """The agent's private record of the checkpoint that the run started from."""
        return f"{self.root}/{LOGS}/restored.json"

    def log(self, stream: str) -> str:
        """Base path of the segments of a stream."""
        return f"{self.root}/{LOGS}/{stream}"

    def of_task(self) -> Iterator[str]:
        """The directories that belong to the run's user."""
        return (f"{self.root}/{name}" for name in TASK_DIRECTORIES)


class Directories:
    """The layout. `first_uid` None = every run is our own user's."""

    def __init__(self, state: Path, first_uid: int | None) -> None:
        self.state = state
        self._first_uid = first_uid
        self.bin = state / "bin"
        self.link = state / "link"
        self.supervisor = state / "supervisor"
        self.cache = state / "cache"
        self.spare = state / "spare"
        self.runs = state / "runs"

    def prepare(self) -> None:
        """Make what all runs share.

        Raises:
            IntertieError: CONFIG_INVALID if the users of tasks could not get to their directories.
        """
        for directory, mode in (
            (self.state, PASSABLE),
            (self.runs, PASSABLE),
            (self.bin, 0o755),
            (self.link, PRIVATE),
            (self.supervisor, PRIVATE),
            (self.cache, PRIVATE),
            (self.spare, PRIVATE),
        ):
            directory.mkdir(mode=mode, parents=True, exist_ok=True)
            directory.chmod(mode)
        if not (self.bin / "python").exists():
            self._install_python_fallback()
        if self._first_uid is not None:
            self._check_passable()

    def _install_python_fallback(self) -> None:
        """Debian and Ubuntu have `python3` but no `python`, which most task files name."""
        script = self.bin / ".python.new"
        script.write_text('#!/bin/sh\nexec python3 "$@"\n', encoding="ascii")
        script.chmod(0o755)
        script.replace(self.bin / "python")

    def _check_passable(self) -> None:
        for directory in self.state.resolve().parents:
            if not directory.stat().st_mode & stat.S_IXOTH:
                raise error(
                    Reason.CONFIG_INVALID,
                    f"{directory} cannot be passed by other users, so tasks could not reach "
                    f"their directories below {self.state}.",
                    remedy=f"Run chmod o+x {directory}, set another state directory, or set "
                    "uid_base=0 to run tasks as the agent's own user.",
                )

    def uid(self, slot: int) -> int | None:
        """The user of a slot, None for our own."""
        return None if self._first_uid is None else self._first_uid + slot

    def slot(self, key: RunKey) -> int | None:
        """The slot whose user a run's tree is for; None if that cannot be said."""
        if self._first_uid is None:
            return None
        try:
            slot = Path(self.of(key).root).stat().st_gid - self._first_uid
        except OSError:
            return None
        return slot if slot >= 0 else None

    def has_outputs(self, key: RunKey) -> bool:
        """Return False if the run's output and checkpoint directories are empty or absent."""
        directories = self.of(key)
        return _has_entries(directories.out) or _has_entries(directories.checkpoint)

    def of(self, key: RunKey) -> RunDirectories:
        """The directories of a run. Raises INVALID_FIELD for a task name that is none."""
        name = f"{TaskName.parse(key.task, 'task').id}-{key.token}"
        return RunDirectories(f"{self.runs}/{name}")


def _has_entries(directory: str) -> bool:
    try:
        with os.scandir(directory) as entries:
            return any(entries)
    except OSError as problem:
        return not isinstance(problem, FileNotFoundError)
