"""The volumes that the region declares, as far as this node agrees to them."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.domain.settings import VOLUME_UIDS, AgentSettings, Volume
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.host_accounts import HostAccount, find_account, private_group
from edge_agent.run_files.inputs.volumes import PathMonitor, ProbedPath
from edge_agent.sandbox.host import read_text
from edge_agent.sandbox.runtime import HOST_NETWORK, Sandbox
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import write_private
from intertie.model.inputs import VOLUME, volume_of
from intertie.model.names import project_of
from intertie.model.partners import federation_of
from intertie.model.pool import NodeCapability
from intertie.model.unix_accounts import (
    ACCOUNTS_SOFTWARE,
    NODE_OPTION,
    TRUST_NOTICE,
    RegionVolume,
    volume_path_error,
)
from serverlib.model.agent_session import StartRun

_log = logger(__name__)


class RegionVolumes(PathMonitor):
    """Checks the volumes of the region's welcome. One that the node refuses is unavailable."""

    must_enter = False  # With root_squash, a directory may admit only the accounts.

    def __init__(
        self, settings: AgentSettings, directories: Directories, on_change: Callable[[], None]
    ) -> None:
        super().__init__({}, (), on_change, directories.region_volume_mounts)
        self._settings = settings
        self._task_uids = range(settings.uid_base, settings.uid_base + settings.uid_count)
        self._file = directories.region_volumes
        self._declared: tuple[RegionVolume, ...] = ()
        self._refusal = "the node has not tested its sandbox yet"

    async def open(self, sandbox: Sandbox) -> None:
        """Start with the volumes of the last welcome, which runs need after a restart."""
        if not self._settings.account_directories:
            return
        _log.warning(f"tasks may run as the accounts of this host: {TRUST_NOTICE}")
        self._refusal = _refusal(self._settings, sandbox)
        sandbox.group_of = self._group_of
        with suppress(msgspec.DecodeError):  # The first start has no file.
            text = read_text(str(self._file))
            saved: list[RegionVolume] = msgspec.json.decode(text, type=list[RegionVolume])
            await self._declare(tuple(saved))

    async def inherit(self, volumes: tuple[RegionVolume, ...]) -> None:
        """Apply the volumes of a welcome, unless the node has not agreed."""
        if not self._settings.account_directories or volumes == self._declared:
            return
        try:
            await asyncio.to_thread(write_private, self._file, msgspec.json.encode(volumes))
        except (OSError, IntertieError) as exc:
            _log.warning("cannot save the region's volumes", error=str(exc))
        await self._declare(volumes)
        self._on_change()

    async def _declare(self, volumes: tuple[RegionVolume, ...]) -> None:
        await self.replace(
            {
                each.name: Volume(path=each.path, projects=each.projects, writable=each.writable)
                for each in volumes
            }
        )
        self._declared = volumes

    def advertise(self, node: NodeCapability) -> NodeCapability:
        """Also say that the node agrees. These volumes replace its own of the same names."""
        if not self._settings.account_directories:
            return node
        names = {VOLUME + name for name in self.volumes}
        software = {k: v for k, v in node.software.items() if k.partition("@")[0] not in names}
        problems = {k: v for k, v in node.problems.items() if k not in names}
        software[ACCOUNTS_SOFTWARE] = "1"
        return super().advertise(changed(node, software=software, problems=problems))

    async def probe(self, path: str) -> ProbedPath:
        """Also raise OSError unless both the path and its real path are in a listed directory."""
        if problem := self._refusal or volume_path_error(path):
            raise OSError(problem)
        listed = self._settings.account_directories
        remedy = f"add it with intertie join {NODE_OPTION} DIR"
        if not _is_inside(path, listed):
            raise OSError(f"it is not in the node's account_directories; {remedy}")
        found = await super().probe(path)
        real, _, closed = found
        if problem := volume_path_error(real):
            raise OSError(f"it is a link, and {problem}")
        if not _is_inside(real, listed):
            raise OSError(f"it leads to {real}, outside the node's account_directories; {remedy}")
        # A mount skips the permissions of its parents, and a user may replace a volume with a link.
        below = [each for each in listed if Path(closed) in Path(each).parents]
        if not _is_inside(real, below):
            raise OSError(
                f"a task would reach {real} although {closed} does not admit all users; "
                f"if you intend that, run intertie join {NODE_OPTION} {real}"
            )
        return found

    async def account_of(self, command: StartRun) -> HostAccount | None:
        """Return the account that a run is to have. Raises CallerError if it cannot have that."""
        if not command.account:
            return None
        settings = self._settings
        named = {volume_of(item)[0] for item in (*command.data, *command.model_weights)}
        problem = self._refusal
        if not settings.account_directories:
            problem = f"its operator has not agreed with intertie join {NODE_OPTION}"
        elif federation_of(project_of(command.task)):
            problem = "it belongs to another federation"
        elif named.isdisjoint(self.volumes):
            problem = "it has no volume of the region"
        if problem:
            message = f"The node {settings.node} does not run the task as {command.account[:128]!r}"
            raise error(Reason.PERMISSION_DENIED, f"{message}: {problem}.")
        if command.execution.user:
            problem = f"cannot be set, because the task runs as the Unix account {command.account}"
            raise invalid("run.user", problem, remedy="Remove it, and use run.build to install.")
        name = command.account
        return await asyncio.to_thread(find_account, name, settings.node, self._task_uids)

    def _group_of(self, uid: int) -> int:
        """The group with the same number as an account may be another user's."""
        return uid if uid in self._task_uids or uid in VOLUME_UIDS else private_group(uid)


def _refusal(settings: AgentSettings, sandbox: Sandbox) -> str:
    """Return why the node could not keep a task from its user's other processes, or ""."""
    if settings.first_uid is None:
        return "Unix accounts need an agent that is root, and a uid_base above 0"
    if sandbox.unavailable:
        return f"Unix accounts need a sandbox: {sandbox.unavailable}"
    if sandbox.network == HOST_NETWORK:
        return 'Unix accounts need another sandbox.network than "host"'
    return ""


def _is_inside(path: str, directories: Sequence[str]) -> bool:
    return any(map(Path(path).is_relative_to, directories))
