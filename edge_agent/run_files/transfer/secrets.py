"""Keep the secrets of this node's runs in memory. They are never written to the journal."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.progress import ProgressSink
from intertie.model.secrets import secret_names
from serverlib.model.agent_session import StartRun

Fetch = Callable[[StartRun, ProgressSink], Awaitable[Mapping[str, str]]]


class RunSecrets:
    """Fetches the secrets of each run once, and again after a restart of the agent."""

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._fetches: dict[RunKey, asyncio.Future[Mapping[str, str]]] = {}

    async def get(
        self, command: StartRun, progress: ProgressSink = lambda _: None
    ) -> Mapping[str, str]:
        """Return the values by name. Raises IntertieError if they will never be available."""
        if not secret_names(command.execution):
            return {}
        return await asyncio.shield(self._start(command, progress))

    def get_nowait(self, command: StartRun) -> Mapping[str, str] | None:
        """Like `get`, but return None while the values are being fetched."""
        if not secret_names(command.execution):
            return {}
        fetch = self._start(command, lambda _: None)
        return fetch.result() if fetch.done() else None

    def discard(self, key: RunKey) -> None:
        """Drop the values of a run, or stop fetching them."""
        if (fetch := self._fetches.pop(key, None)) is not None:
            fetch.cancel()

    def close(self) -> None:
        """Drop all values."""
        for key in list(self._fetches):
            self.discard(key)

    def _start(
        self, command: StartRun, progress: ProgressSink
    ) -> asyncio.Future[Mapping[str, str]]:
        key = RunKey(command.task, command.token)
        if key not in self._fetches:
            self._fetches[key] = asyncio.ensure_future(self._fetch(command, progress))
        return self._fetches[key]
