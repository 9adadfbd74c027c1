"""The node's end of a debug session: report usage, save, run a command, or connect to a socket."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import aclosing

from edge_agent.adapters.region.ports import connect_to_port, relay_socket
from edge_agent.adapters.region.worker_socket import relay_to_worker
from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.diagnosis.activity import ActivityMonitor
from edge_agent.domain.events import RunKey
from edge_agent.domain.idle import InputDetector
from edge_agent.domain.run import NodeRun, Phase
from edge_agent.drivers.environment import with_activation
from edge_agent.drivers.exec import STDOUT, ExecProcess
from edge_agent.drivers.stats import StatsReader
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.steps import Prepared
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.sandbox import toolbox
from edge_agent.sandbox.runtime import Sandbox
from intertie.api.federation.v1.debug_service_pb2 import DebugResponse, DebugStart
from intertie.base.background import cancel_and_wait
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.debug import MAX_CONNECTIONS_PER_RUN, SessionKind, UseKind, not_running_error
from intertie.wire.secrets import RANK_STATS
from serverlib.model.agent_session import StartRun
from serverlib.rpc.tunnels import Requests, Responses, kind_of

MAX_SESSIONS_PER_RUN = 16
_SESSIONS = "debug sessions"
_CONNECTIONS = "forwarded connections"
_LIMITS = {_SESSIONS: MAX_SESSIONS_PER_RUN, _CONNECTIONS: MAX_CONNECTIONS_PER_RUN}
_LIVE = (Phase.RUNNING, Phase.STOPPING)
_DRAIN_S = 5.0
"""How long a client has, at least, to read what a run sent before it ended."""

Find = Callable[[str, int], tuple[NodeRun, StartRun] | None]
"""Maps a task and a run number to the run on this node."""


class DebugSessions:
    """Serves the sessions that the region has authorized."""

    def __init__(
        self,
        find: Find,
        stats: StatsReader,
        secrets: RunSecrets,
        sandbox: Sandbox,
        directories: Directories,
        bulkhead: Bulkhead,
        activity: ActivityMonitor,
        save: Callable[[RunKey], Responses],
    ) -> None:
        self._save = save
        self._bulkhead = bulkhead
        self._find = find
        self._stats = stats
        self._secrets = secrets
        self._sandbox = sandbox
        self._directories = directories
        self._installed: set[SessionKind] = set()
        self._activity = activity
        self._usage: dict[RunKey, Counter[str]] = {}
        """The number of each run's open sessions, by key of `_LIMITS`."""

    async def serve(self, start: DebugStart, requests: Requests) -> Responses:
        """Yield the responses of one session."""
        run, command = self._find(start.task, start.run) or (None, None)
        if run is None or command is None or run.phase not in _LIVE:
            raise not_running_error(start.task, run.phase if run else "not on its node")
        self._usage = {key: each for key, each in self._usage.items() if self._is_live(key)}
        usage = self._usage.setdefault(run.key, Counter())
        kind = kind_of(start)
        group = _CONNECTIONS if kind in (SessionKind.PORT, SessionKind.LINK) else _SESSIONS
        if usage[group] >= _LIMITS[group]:
            message = f"The run already has {_LIMITS[group]} {group}."
            raise error(Reason.RATE_LIMITED, message, remedy="Close one first.")
        usage[group] += 1
        watchdog = None
        try:
            if kind in (SessionKind.STATS, SessionKind.HISTORY):
                yield await self._report_usage(run.key, command, start)
                return
            if group == _CONNECTIONS:
                watchdog = asyncio.create_task(self._end_with(run.key, asyncio.current_task()))
            else:
                self._activity.on_use(run.key, UseKind.SESSION)
            detector = self._activity.detector(run.key, kind)
            session = await self._open(
                run.key, command, start, self._watched(run.key, detector, requests)
            )
            async with aclosing(session) as responses:
                async for response in responses:
                    if response.exit_code and kind in toolbox.SCRIPTS:
                        self._check_still_running(start)
                    use = detector.on_output(response.stdout, self._activity.now_ms())
                    self._activity.on_use(run.key, use)
                    yield response
        except IntertieError:
            raise
        except Exception as exc:  # noqa: BLE001 - it ends the session, and the run continues
            message = self._bulkhead.report(str(run.key), "debug session", exc)
            raise error(Reason.INTERNAL, message) from None
        finally:
            usage[group] -= 1
            await cancel_and_wait(watchdog)

    def _check_still_running(self, start: DebugStart) -> None:
        """Explain the failure of a program that was stopped together with its run."""
        found = self._find(start.task, start.run)
        if found is None or found[0].phase is not Phase.RUNNING:
            raise error(
                Reason.WRONG_STATE,
                "The session was closed because the run has ended or is stopping.",
                remedy="See why with `intertie task show`, and connect again when the task runs.",
            )

    async def _report_usage(
        self, key: RunKey, command: StartRun, start: DebugStart
    ) -> DebugResponse:
        if start.HasField("history"):
            return DebugResponse(
                stats={}, history=map(RANK_STATS.to_pb, self._activity.history(key))
            )
        stats = await self._stats.read(command)
        if command.workspace is not None:
            stats = self._activity.with_last_use(key, stats)
        return DebugResponse(stats=RANK_STATS.to_pb(stats))

    def _is_live(self, key: RunKey) -> bool:
        found = self._find(key.task, key.token.epoch.n)
        return found is not None and found[0].phase in _LIVE

    async def _end_with(self, key: RunKey, session: asyncio.Task[object] | None) -> None:
        """End a session soon after its run. Its socket would keep the run's network alive."""
        assert session is not None, "a session runs in a task"
        is_live = True
        while is_live:
            is_live = self._is_live(key)
            await asyncio.sleep(_DRAIN_S)
        session.cancel()

    async def _watched(self, key: RunKey, detector: InputDetector, requests: Requests) -> Requests:
        async for request in requests:
            self._activity.on_use(key, detector.on_input(request.stdin, self._activity.now_ms()))
            yield request

    async def _open(
        self, key: RunKey, command: StartRun, start: DebugStart, requests: Requests
    ) -> Responses:
        kind = kind_of(start)
        if kind is SessionKind.CALL:
            raise invalid("start.call", "is not served by nodes")
        if kind is SessionKind.SAVE:
            return self._save(key)
        directories = self._directories.for_run(key)
        if kind is SessionKind.WORKER:
            return relay_to_worker(directories.scratch, requests)
        if self._sandbox.unavailable:
            raise error(
                Reason.WRONG_STATE,
                f"This needs a sandbox, but the node has none: {self._sandbox.unavailable}.",
                remedy="Ask its operator to run `intertie server agent doctor`.",
            )
        if kind in (SessionKind.PORT, SessionKind.LINK):
            port = start.port if kind is SessionKind.PORT else start.link.port
            if not 0 < port <= 0xFFFF:
                raise invalid("port", "must be between 1 and 65535")
            connected = await connect_to_port(self._sandbox, directories.sandbox, port)
            return relay_socket(connected, requests)
        prepared = await asyncio.to_thread(Prepared.read, directories)
        if kind in toolbox.SCRIPTS:
            tool = await self._tool_command(command, start)
            program = with_activation(tool, prepared, quiet=True)
            argv = self._sandbox.enter_command(directories.sandbox, program)
            return self._exec(argv, requests, is_tool=True)
        secrets = list((await self._secrets.get(command)).values())
        terminal = start.exec.terminal
        size = (terminal.rows, terminal.columns) if start.exec.HasField("terminal") else None
        program = with_activation(start.exec.command, prepared, quiet=True)
        argv = self._sandbox.enter_command(directories.sandbox, program, tty=bool(size))
        return self._exec(argv, requests, size, secrets)

    async def _tool_command(self, command: StartRun, start: DebugStart) -> list[str]:
        """Install a program of the toolbox on its first use, and return its command line."""
        kind = kind_of(start)
        if kind not in self._installed:
            try:
                await asyncio.to_thread(toolbox.install, self._directories.bin, kind)
            except OSError as exc:
                raise error(
                    Reason.WRONG_STATE,
                    f"The task's node cannot serve this: {exc.strerror}.",
                    remedy="Ask the region's operator, or use `intertie task exec`.",
                ) from None
            self._installed.add(kind)
        argv = [f"{toolbox.DIRECTORY}/{toolbox.SCRIPTS[kind]}"]
        if kind is SessionKind.DOWNLOAD:
            argv.append(start.download)
        elif kind is SessionKind.UPLOAD:
            argv += [start.upload.target, start.upload.name, str(start.upload.size_bytes)]
            argv.append(str(await self._stats.free_disk_bytes(command)))
        return argv

    async def _exec(
        self,
        argv: Sequence[str],
        requests: Requests,
        size: tuple[int, int] | None = None,
        secrets: Sequence[str] = (),
        *,
        is_tool: bool = False,
    ) -> Responses:
        process = ExecProcess(size, use_socket=is_tool)
        feeding = None
        try:
            try:
                await process.start(argv)
            except (OSError, ValueError) as exc:
                raise invalid("command", f"cannot be started: {exc}") from None
            feeding = asyncio.create_task(_feed(process, requests))
            if is_tool:
                yield DebugResponse(connected=True)
            async with aclosing(process.output(secrets)) as output:
                async for stream, data in output:
                    is_stdout = stream == STDOUT
                    yield DebugResponse(stdout=data) if is_stdout else DebugResponse(stderr=data)
            yield DebugResponse(exit_code=await process.wait())
        finally:
            try:
                await cancel_and_wait(feeding)
            finally:  # The session can be cancelled while it is already ending.
                await process.close()


async def _feed(process: ExecProcess, requests: Requests) -> None:
    async for request in requests:
        if request.HasField("size"):
            process.resize(request.size.rows, request.size.columns)
        elif request.HasField("stdin"):
            await process.write(request.stdin)
