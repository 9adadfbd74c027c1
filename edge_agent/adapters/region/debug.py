"""The node's end of a debug session: report a run's usage, or run a command in its sandbox."""

from collections.abc import Callable

from edge_agent.domain.run import NodeRun, Phase
from edge_agent.drivers.stats import StatsReader
from edge_agent.staging.secrets import RunSecrets
from intertie.api.federation.v1.debug_service_pb2 import DebugResponse, DebugStart
from intertie.model.agent_session import StartRun
from intertie.model.debug import not_running_error
from intertie.transport.tunnels import Requests, Responses
from intertie.wire.secrets import RANK_STATS

Find = Callable[[str, int], tuple[NodeRun, StartRun] | None]
"""Maps a task and a run number to the run on this node."""


class DebugSessions:
    """Serves the sessions that the region has authorized."""

    def __init__(self, find: Find, stats: StatsReader, secrets: RunSecrets) -> None:
        self._find = find
        self._stats = stats
        self._secrets = secrets

    async def serve(self, start: DebugStart, requests: Requests) -> Responses:
        """Yield the responses of one session."""
        run, command = self._find(start.task, start.run) or (None, None)
        if run is None or command is None or run.phase not in (Phase.RUNNING, Phase.STOPPING):
            raise not_running_error(start.task, run.phase if run else "not on its node")
        if not start.command:
            yield DebugResponse(stats=RANK_STATS.to_pb(await self._stats.read(command)))
            return
