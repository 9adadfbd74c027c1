"""Remove what a stopped agent has left on its host (docs/operate/install.md).

Namespaces, mounts, interfaces and firewall tables end with the processes that hold them. Each step
can be repeated, and the configuration is deleted last, so an interrupted removal can continue.
"""

import asyncio
import os
import signal
import time
from contextlib import closing, suppress
from pathlib import Path

from edge_agent.config import Config
from edge_agent.devices.monitor import ORDER_FILE
from edge_agent.domain.state import RUN, SAMPLE, SHARD
from edge_agent.drivers.accounts import remove_accounts
from edge_agent.node_disk.directories import OWNER, PAUSE_FILE, Directories
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox import host
from edge_agent.sandbox.runtime import helper_cgroup_prefix, restore_forwarding
from edge_agent.supervisor.disk.journal import Journal, SchemaError
from edge_agent.supervisor.machine import tmpdir
from edge_agent.supervisor.machine.cgroup import PREFIX, CgroupFs
from edge_agent.supervisor.machine.containment import kill_groups, machine_mounts
from intertie.base import lookup
from intertie.errors import Reason, error
from intertie.identity.load import CERT, JOIN_ENDPOINTS, KEY, PENDING_KEY, REGION_TRUST, TRUST
from serverlib.model.upgrades import OUTCOME_FILE, PIN_FILE, RETRY_FILE, SESSION_PROBE_FILE
from serverlib.store.journal import JournalStore
from serverlib.store.lock import StateDirLock
from serverlib.store.ownership import OWNER_FILE, read_owner

_REBOOT = "Repeat the command. If that fails too, reboot first."
_FILES = (
    PAUSE_FILE,
    ORDER_FILE,
    "device-errors.json",
    "site-network.json",
    "trusted-cas.pem",
    OUTCOME_FILE,
    RETRY_FILE,
    SESSION_PROBE_FILE,
)
_POLL_S = 0.1
_STOP_TIMEOUT_S = 60


async def count_unsent(config: Config) -> int:
    """Count the runs and usage samples that the region has not acknowledged.

    Raises:
        IntertieError: STATE_DIR_IN_USE if the agent runs, or the error of a damaged journal.
    """
    journal = Directories(config.state_dir, None).journal
    if read_owner(config.state_dir) != OWNER or not lookup.exists(journal):
        return 0
    store = JournalStore(journal)
    try:
        return sum([1 for kind in (RUN, SAMPLE) async for _ in store.scan(SHARD, kind)])
    finally:
        await store.close()


def remove_node(config: Config, file: Path) -> list[Path]:
    """Kill the node's tasks and delete its traces. Return the directories that remain. Blocks.

    Raises:
        IntertieError: STATE_DIR_IN_USE if the agent runs; WRONG_STATE if something is still in use.
    """
    state = config.state_dir
    directories = Directories(state, None)
    paths = []
    # Otherwise no agent has run here, and `bin` or `cache` belong to someone else.
    if read_owner(state) == OWNER:
        StateDirLock(directories.journal).release()
        paths = [*directories.entries(), *(state / name for name in _FILES), state / OWNER_FILE]
    if host.has_mounts_below(str(state.resolve())):
        message = f"state_dir: another file system is mounted below {state}."
        raise error(Reason.WRONG_STATE, message, remedy="Unmount it, and repeat the command.")
    if paths:
        _stop_supervisor(directories.supervisor)
        _remove_cgroups(directories)
    tmpdir.remove_links_into(str(state))
    if os.geteuid() == 0:
        remove_accounts(state)
        if config.sandbox.veth:
            with suppress(FileNotFoundError):  # Without ip(8), nothing was changed.
                asyncio.run(restore_forwarding())

    paths += [config.identity_dir / name for name in (KEY, PENDING_KEY, PIN_FILE)]
    if config.identity_dir.resolve() == file.parent.resolve() / "identity":  # `join` wrote these.
        paths += [config.identity_dir / n for n in (CERT, TRUST, REGION_TRUST, JOIN_ENDPOINTS)]
    for path in paths:
        remove_tree(str(path))
        if lookup.exists(path):
            remedy = "Delete it as root, and repeat the command."
            raise error(Reason.WRONG_STATE, f"{path} cannot be deleted.", remedy=remedy)
    file.unlink()
    parents = (config.identity_dir, state, file.parent)
    for directory in parents:
        with suppress(OSError):
            directory.rmdir()
    return [directory for directory in dict.fromkeys(parents) if lookup.exists(directory)]


def _stop_supervisor(directory: Path) -> None:
    """Stop the supervisor and its watchdog, which first stop all tasks."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        for pid in _supervisor_pids(directory):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        for _ in range(round(_STOP_TIMEOUT_S / _POLL_S)):
            if not _supervisor_pids(directory):
                return
            time.sleep(_POLL_S)
    raise error(Reason.WRONG_STATE, "The supervisor does not exit.", remedy=_REBOOT)


def _supervisor_pids(directory: Path) -> list[int]:
    mark = b"\0%b\0--cgroup\0" % os.fsencode(os.path.normpath(directory))
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if mark in (process / "cmdline").read_bytes():
                pids.append(int(process.name))
    return pids


def _remove_cgroups(directories: Directories) -> None:
    """Search all hierarchies, because the agent may have run in any unit or login."""
    prefixes = [helper_cgroup_prefix(directories.sandbox)]
    with (
        suppress(FileNotFoundError, SchemaError),
        closing(Journal(str(directories.supervisor), os.urandom(6).hex())) as journal,
    ):
        prefixes.append(PREFIX + journal.supervisor_id)
    groups = [
        path
        for mount in machine_mounts()
        for path, _, _ in os.walk(mount.path)
        if Path(path).name.startswith(tuple(prefixes))
    ]
    if left := kill_groups(CgroupFs(), groups):
        raise error(Reason.WRONG_STATE, f"The cgroup {left[0]} is still in use.", remedy=_REBOOT)
