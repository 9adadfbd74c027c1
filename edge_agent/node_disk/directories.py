"""The layout and permissions of the agent's state directory.

    STATE/            0711   tasks can traverse it; a mode such as 0755 is kept
      intertie-owner  0600   shows that the following entries are the agent's
      bin/            0755   fallback commands, last in the PATH of tasks
      journal/        0700   the agent's runs and usage samples
      ballast/        0700   files that are deleted when the disk is full, for the journals
      crashes         0600   which runs the agent is working on, in case it crashes
      volume-mounts   0600   the mount point on which each volume was last seen
      region-volumes, region-volume-mounts  0600   the region's volumes, and their mount points
      supervisor/     0700   the supervisor's journal and socket
      cache/          0700   chunk cache
      trees/          0711   directory cache: images, environments, remote inputs
      connections/    0700   which run contacted which address
      sandbox/        0711   a mount point for sandboxes, and the files of staging helpers
      selftest/       0711   a state directory for trial tasks, while the self-test runs
      runs/NAME/      0750   owned by the agent, so a task cannot replace its entries
        work out checkpoint scratch control     0700, owned by the run's user
        hostfile gang-key     0644, only for the ranks of a gang
        api.sock client       only for a run with `allow_submit`
        logs          0700   the task's output, written by the supervisor
          sandbox     0700   the container's configuration and its changes to the image

NAME is `<task id>-<token>`. `Directories.uid` gives a run's user ID. If the agent cannot change
users, it owns all directories and tasks are not isolated from each other.
`image_users` changes some of these modes for an image with several users.
"""

import hashlib
import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import VOLUME_UIDS
from edge_agent.node_disk.host_accounts import HostAccount
from edge_agent.node_disk.task_commands import install_task_commands
from intertie.errors import Reason, error
from intertie.model.inputs import volume_of, written_volumes
from intertie.model.names import TaskName
from intertie.model.partners import federation_of
from serverlib.model.agent_session import StartRun
from serverlib.store.ownership import OWNER_FILE, claim_directory
from serverlib.telemetry import connection_log

TRAVERSABLE = 0o711
PRIVATE = 0o700
UMASK = 0o022
"""The agent's umask. Tasks must read what it stages, and its private files have explicit modes."""
TASK_DIRECTORIES = ("work", "out", "checkpoint", "scratch", "control")
LOGS = "logs"
OWNER = "agent"
PAUSE_FILE = "paused"
"""In the state directory. While it exists, the node runs no guests."""
_BEFORE_CLAIM = frozenset({"lost+found", "trusted-cas.pem", PAUSE_FILE})
"""What an unused state directory may already have."""


@dataclass(frozen=True, slots=True)
class RunDirectories:
    """The absolute paths of one run."""

    root: str

    @property
    def work(self) -> str:
        """The working directory, filled from the task's files."""
        return f"{self.root}/work"

    @property
    def out(self) -> str:
        """The directory in which the task writes its outputs."""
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
        """The directory that receives the stop notice."""
        return f"{self.root}/control"

    @property
    def hostfile(self) -> str:
        """The nodes of the gang, in the format of Open MPI and DeepSpeed."""
        return f"{self.root}/hostfile"

    @property
    def gang_key(self) -> str:
        """The secret that the ranks of the gang share."""
        return f"{self.root}/gang-key"

    @property
    def api_socket(self) -> str:
        """The socket on which the run calls the federation."""
        return f"{self.root}/api.sock"

    @property
    def client(self) -> str:
        """The directory with the `intertie` command and module."""
        return f"{self.root}/client"

    @property
    def restored(self) -> str:
        """The agent's private record of the checkpoint that the run started from."""
        return f"{self.root}/{LOGS}/restored.json"

    @property
    def final_snapshot(self) -> str:
        """The agent's private record of the snapshot that it took after the run's end."""
        return f"{self.root}/{LOGS}/final-snapshot.json"

    @property
    def prepared(self) -> str:
        """The agent's private record of what the staging steps made."""
        return f"{self.root}/{LOGS}/prepared.json"

    @property
    def account(self) -> str:
        """The agent's private record of the run's Unix account, if it has one."""
        return f"{self.root}/{LOGS}/account.json"

    def read_account(self) -> HostAccount | None:
        """Return the account with which the directories were created. It never changes."""
        try:
            return msgspec.json.decode(Path(self.account).read_bytes(), type=HostAccount)
        except FileNotFoundError:
            return None

    @property
    def staged(self) -> str:
        """An empty file whose change time separates the run's inputs from what it wrote."""
        return f"{self.root}/{LOGS}/staged"

    @property
    def no_outputs(self) -> str:
        """An empty file that exists if the run itself wrote nothing to its output directory."""
        return f"{self.root}/{LOGS}/no-outputs"

    @property
    def no_sandbox(self) -> str:
        """An empty file that exists if the run uses these paths on the host, as its own user."""
        return f"{self.root}/{LOGS}/no-sandbox"

    @property
    def sandbox(self) -> str:
        """The private state of the run's container."""
        return f"{self.root}/{LOGS}/sandbox"

    @property
    def upload(self) -> str:
        """The agent's private record of what the task's user has uploaded."""
        return f"{self.root}/{LOGS}/upload"

    @property
    def incoming(self) -> str:
        """The private directory in which a snapshot waits until it is put in place."""
        return f"{self.root}/{LOGS}/incoming"

    @property
    def restore_plan(self) -> str:
        """The agent's private record of how to put `incoming` in place."""
        return f"{self.root}/{LOGS}/restore-plan.json"

    @property
    def started(self) -> str:
        """An empty file whose change time follows the restore of a snapshot."""
        return f"{self.root}/{LOGS}/started"

    @property
    def setup_ended(self) -> str:
        """An empty file that the task creates after `run.setup`."""
        return f"{self.control}/setup-ended"

    @property
    def handover(self) -> str:
        """The script that a resumed task waits for between its setup and its command."""
        return f"{self.root}/handover"

    @property
    def cache_changes(self) -> str:
        """What the run has written to its `run.caches`, in a directory for each index."""
        return f"{self.sandbox}/caches"

    def log(self, stream: str) -> str:
        """Return the base path of a log stream's segment files."""
        return f"{self.root}/{LOGS}/{stream}"

    def task_owned(self) -> Iterator[str]:
        """Return the directories that the run's user owns."""
        return (f"{self.root}/{name}" for name in TASK_DIRECTORIES)


INSIDE = RunDirectories("/intertie")
"""The paths of every run inside its sandbox."""


class Directories:
    """The paths in a state directory. If `first_uid` is None, all runs use the agent's user."""

    def __init__(
        self, state: Path, first_uid: int | None, writable_volumes: Collection[str] = ()
    ) -> None:
        self.state = state
        self._first_uid = first_uid
        self._writable_volumes = writable_volumes
        self.bin = state / "bin"
        self.journal = state / "journal"
        self.crashes = state / "crashes"
        self.volume_mounts = state / "volume-mounts"
        self.region_volumes = state / "region-volumes"
        self.region_volume_mounts = state / "region-volume-mounts"
        self.supervisor = state / "supervisor"
        self.cache = state / "cache"
        self.trees = state / "trees"
        self.connections = state / connection_log.DIRECTORY
        self.ballast = state / "ballast"
        self.runs = state / "runs"
        self.sandbox = state / "sandbox"
        self.selftest = state / "selftest"
        self.proxy = state / "proxy"
        self.probes = state / "probes"

    def entries(self) -> list[Path]:
        """Return all paths that this object names below the state directory."""
        paths = (each for each in vars(self).values() if isinstance(each, Path))
        return [path for path in paths if path != self.state]

    def claim(self) -> None:
        """Take the state directory.

        Raises:
            IntertieError: CONFIG_INVALID if one of `entries` is someone else's, or if `prepare`
                would change who can reach someone else's files.
        """
        names: set[str] = set()
        with suppress(OSError):  # `claim_directory` creates the directory or reports the error.
            names = {path.name for path in self.state.iterdir()} - _BEFORE_CLAIM
        if names and OWNER_FILE not in names and not self._has_usable_mode():
            raise error(
                Reason.CONFIG_INVALID,
                f"state_dir: {self.state} already has {min(names)}, and the agent would have to "
                "change who can access that directory.",
                remedy=f"Choose an empty directory, or run chmod 711 {self.state}.",
            )
        claim_directory("state_dir", self.state, OWNER, (path.name for path in self.entries()))

    def _has_usable_mode(self) -> bool:
        """Return whether all users can traverse the state directory, and only its owner write."""
        mode = self.state.stat().st_mode
        return mode & TRAVERSABLE == TRAVERSABLE and not mode & (stat.S_IWGRP | stat.S_IWOTH)

    def prepare(self) -> None:
        """Create the directories that all runs share."""
        self.state.mkdir(TRAVERSABLE, parents=True, exist_ok=True)
        if not self._has_usable_mode():
            self.state.chmod(TRAVERSABLE)
        for directory, mode in (
            (self.bin, 0o755),
            (self.journal, PRIVATE),
            (self.supervisor, PRIVATE),
            (self.cache, PRIVATE),
            (self.trees, TRAVERSABLE),
        ):
            directory.mkdir(mode=mode, parents=True, exist_ok=True)
            directory.chmod(mode)
        self.runs.mkdir(TRAVERSABLE, exist_ok=True)  # `image_users` may have closed it.
        install_task_commands(self.bin)

    def check_traversable(self) -> None:
        """Raise CONFIG_INVALID if tasks without a sandbox could not reach their directories."""
        for directory in self.state.resolve().parents if self._first_uid is not None else ():
            if not directory.stat().st_mode & stat.S_IXOTH:
                raise error(
                    Reason.CONFIG_INVALID,
                    (
                        f"Other users cannot traverse {directory}, so tasks could not reach their "
                        f"directories below {self.state}."
                    ),
                    remedy=f"Run chmod o+x {directory}, set another state directory, or set "
                    "uid_base=0 to run tasks as the agent's own user.",
                )

    def uid(self, slot: int, command: StartRun | None = None) -> int | None:
        """Return the user ID of a run, or None if runs use the agent's user.

        That is the ID of its Unix account, or else of its slot, unless it uses a writable volume.
        Those files outlive the run, so it then has its user's ID, which is the same on all nodes. A
        shared group would not open files with mode 0600, and NFS and Lustre have no ID-mapped
        mounts.
        """
        if self._first_uid is None:
            return None
        items = (*command.data, *command.model_weights) if command else ()
        volumes = {volume_of(item)[0] for item in items} - {""}
        if command and volumes:
            if account := self.for_run(RunKey(command.task, command.token)).read_account():
                return account.uid
            if written_volumes(*items) or not volumes.isdisjoint(self._writable_volumes):
                user = f"{TaskName.parse(command.task).project}/{command.principal}"
                number = int.from_bytes(hashlib.sha256(user.encode()).digest())
                return VOLUME_UIDS[number % len(VOLUME_UIDS)]
        return self._first_uid + slot

    def slot(self, key: RunKey) -> int | None:
        """Derive a run's slot from the group of its directory. Return None if it is unknown."""
        if self._first_uid is None:
            return None
        try:
            gid = Path(self.for_run(key).root).stat().st_gid
        except OSError:
            return None
        return gid - self._first_uid if gid >= self._first_uid and gid not in VOLUME_UIDS else None

    def has_outputs(self, key: RunKey) -> bool:
        """Return False if the run cannot have left results or a checkpoint."""
        directories = self.for_run(key)
        may_have_image = Path(directories.prepared).exists()
        paths = (directories.out, directories.checkpoint, directories.work, directories.scratch)
        return may_have_image or any(map(has_entries, paths))

    def for_run(self, key: RunKey) -> RunDirectories:
        """Return the directories of a run. Raises INVALID_FIELD if the task name is invalid."""
        task = TaskName.parse(key.task, "task")
        name = task.id
        if federation_of(task.project):
            # A partner chooses its task IDs, and may repeat another's. The digest also covers the
            # project, and is no longer than an ID, because the paths of sockets have a limit.
            name = hashlib.sha256(key.task.encode()).hexdigest()[: len(task.id)]
        return RunDirectories(f"{self.runs}/{name}-{key.token}")


def has_entries(directory: str) -> bool:
    """Return False if a directory is empty or absent."""
    try:
        with os.scandir(directory) as entries:
            return any(entries)
    except OSError as exc:
        return not isinstance(exc, FileNotFoundError)
