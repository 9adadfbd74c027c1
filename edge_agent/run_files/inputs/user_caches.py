"""Keep the directories of `run.caches` on the node, for each user (docs/tasks/datasets.md).

A run sees the newest version of a cache through a private overlay, so its writes count against its
own disk and concurrent runs cannot disturb each other. They make the next version when it ends.
"""

import asyncio
import secrets
from pathlib import Path

from edge_agent.domain.events import Collect
from edge_agent.node_disk.cache_merge import apply_changes
from edge_agent.node_disk.directories import PRIVATE, Directories, has_entries
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import Prepared, StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox.runtime import NO_NETWORK, Sandbox
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model import inputs
from intertie.model.variables import expand_uri
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence

_MAX_WAIT_S = 10
"""How long the end of a run waits for its caches. They are then finished in the background."""

_log = logger(__name__)


class UserCaches:
    """The staging step for `run.caches`. Call `keep` when a run has ended."""

    def __init__(self, cache: DirectoryCache, directories: Directories, sandbox: Sandbox) -> None:
        self._cache = cache
        self._directories = directories
        self._sandbox = sandbox
        self._updates: set[asyncio.Task[list[str]]] = set()

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """See `StagingStep.prepare`."""
        paths = run.command.execution.caches
        if paths and self._sandbox.unavailable:
            warning = "warning: run.caches: this node has no sandbox, so it keeps no caches\n"
            return changed(prepared, warnings=prepared.warnings + warning)
        caches = []
        for number in range(len(paths)):
            found = [await self._cache.find(run, each) for each in _layers(run.command, number)]
            caches.append(tuple(str(directory) for directory, _ in filter(None, found)))
        return changed(prepared, caches=tuple(caches))

    async def keep(self, request: Collect) -> list[str]:
        """Add a run's writes to its caches, and return warnings. A stopped run does not wait."""
        if not request.command.execution.caches:
            return []
        # The run's directory may be removed first. A restart of the agent removes this one.
        changes = self._directories.trees / f".changes-{secrets.token_hex(12)}"
        try:
            Path(self._directories.for_run(request.key).cache_changes).rename(changes)
        except FileNotFoundError:
            return []
        except OSError as exc:
            return [f"run.caches were not kept: {exc.strerror}"]
        changes.chmod(PRIVATE)
        update = asyncio.create_task(self._update(request, changes))
        self._updates.add(update)
        update.add_done_callback(self._updates.discard)
        is_stopped = request.is_evicted or Evidence.STOPPED in request.evidence
        await asyncio.wait([update], timeout=0 if is_stopped else _MAX_WAIT_S)
        return update.result() if update.done() else []

    async def stop(self) -> None:
        """Finish the updates, because an interrupted one loses its cache."""
        await asyncio.gather(*self._updates, return_exceptions=True)

    async def _update(self, request: Collect, changes: Path) -> list[str]:
        command = request.command
        uid = self._directories.uid(request.slot, request.command)
        warnings = []
        for number in range(len(command.execution.caches)):
            if not has_entries(f"{changes}/{number}"):
                continue
            spec = _layers(command, number)[0]
            try:
                async with self._cache.write(command, spec) as (draft, _):
                    await asyncio.to_thread(apply_changes, changes / str(number), uid, draft)
                    await self._cache.commit(draft, self._cache.max_bytes // 2)
            except (IntertieError, OSError) as exc:
                why = getattr(exc, "strerror", None) or str(exc).removeprefix(f"{spec.field}: ")
                _log.warning("cache not kept", task=command.task, why=why)
                warnings.append(f"{spec.field} was not kept: {why}")
        await asyncio.to_thread(remove_tree, str(changes))
        return warnings


def _layers(command: StartRun, number: int) -> list[DirectorySpec]:
    """Return the caches that a run sees at a path, topmost first. It writes only to the first.

    What a run without a network writes must not reach a run that could send it elsewhere.
    Libraries such as `datasets` identify a file by its path and time. Those can be equal in two
    mounted prefixes, so what a run with mounts writes reaches only runs with the same mounts.
    """
    path = command.execution.caches[number]
    layers = [["run.caches", command.principal, path.removesuffix("/")]]
    if command.execution.network == NO_NETWORK:
        layers.insert(0, [*layers[0], NO_NETWORK])
    mounts = [
        f"{inputs.path_of(item)}={expand_uri('data', item.uri, command.execution.env)}"
        for item in (*command.data, *command.model_weights)
        if item.mode == inputs.MOUNT
    ]
    if mounts:
        layers.insert(0, [*layers[0], *sorted(mounts)])
    return [DirectorySpec(f"run.caches[{number}]", each, owner=command.task) for each in layers]
