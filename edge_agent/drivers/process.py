"""The process driver: run a task's command under the supervisor, in a sandbox if there is one."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import (
    DeadlinesShortened,
    EventSink,
    ExtendDeadline,
    MeasureUsage,
    ProcessTimeoutSet,
    PurgeRun,
    RunKey,
    ScheduleProcessStop,
    SetProcessTimeout,
    ShortenDeadlines,
    StartProcess,
    StartRejected,
    StopProcess,
    StopTargetMissing,
)
from edge_agent.drivers import translate
from edge_agent.drivers.base import TaskDriver
from edge_agent.drivers.peers import write_peer_files
from edge_agent.drivers.start_spec import StartSpecBuilder
from edge_agent.drivers.supervisor_client import SupervisorClient, TooLargeError
from edge_agent.drivers.supervisor_session import Request, SupervisorSession, run_request
from edge_agent.node_disk.trees import RunTrees
from edge_agent.sandbox.image import ImageError
from edge_agent.supervisor import protocol
from edge_agent.supervisor.machine.cgroup import FreezerState
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import RunView
from edge_agent.supervisor.spec import StartSpec
from intertie.base.logs import logger
from intertie.errors import CallerError, IntertieError
from serverlib.model.evidence import Evidence

_FREEZE_TIMEOUT_S = 2.0
"""A process freezes only after its disk I/O, and the other processes already wait meanwhile."""
_FREEZE_POLL_S = 0.002
_log = logger(__name__)


class ProcessDriver(TaskDriver):
    """Translates the core's requests into supervisor requests."""

    def __init__(
        self,
        supervisor: SupervisorSession,
        trees: RunTrees,
        specs: StartSpecBuilder,
        bulkhead: Bulkhead,
        post: EventSink,
    ) -> None:
        self._supervisor = supervisor
        self._trees = trees
        self._specs = specs
        self._bulkhead = bulkhead
        self._post = post
        self._frozen: set[RunKey] = set()

    def start(self, request: StartProcess) -> None:
        """Create the run's directories and start it, unless the supervisor has been replaced."""
        try:
            directories = self._trees.create(request.key, request.slot, request.command)
            write_peer_files(request.command, directories)
            spec = self._specs.build(request, directories)
        except ImageError as error:
            evidence = {Evidence.STAGING_USER: f"run.image: {error}"}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
        except CallerError as error:
            evidence = {Evidence.STAGING_USER: error.message}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
        except (IntertieError, OSError) as error:
            evidence = {Evidence.STAGING: f"the node cannot prepare the run: {error}"}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
        if request.supervisor == self._supervisor.incarnation:
            self._submit(request.key, "start", partial(self._start, request.key, spec))

    def stop(self, request: StopProcess) -> None:
        """Send SIGTERM now, and SIGKILL after the notice period."""
        self._submit(request.key, "stop", partial(self._stop, request))

    def stats(self, request: MeasureUsage) -> None:
        """Read the run's CPU time and peak memory from the supervisor."""
        self._submit(request.key, "stats", partial(self._stats, request))

    @asynccontextmanager
    async def frozen(self, key: RunKey, max_ms: int) -> AsyncIterator[Callable[[], bool]]:
        """Have the supervisor freeze the run's cgroup."""
        if key in self._frozen:  # A second freeze could hide a gap in the first one.
            yield lambda: False
            return
        state: FreezerState | None = None

        def is_frozen() -> bool:
            # Ask the kernel, because a message about an early thaw would arrive too late.
            current = state
            return current is not None and current.is_frozen()

        fields = translate.run_fields(key, key.token.epoch.n)
        self._frozen.add(key)
        try:
            state = await self._freeze({**fields, "max_ms": max_ms})
            yield is_frozen
        finally:
            state = None
            self._frozen.remove(key)
            await self._thaw(fields)

    async def _freeze(self, fields: protocol.Body) -> FreezerState | None:
        try:
            async with asyncio.timeout(_FREEZE_TIMEOUT_S):
                # Under cgroup v1, a process that forks can leave its group half frozen until the
                # request is repeated.
                while body := await self._supervisor.call(protocol.FREEZE, fields):
                    state = FreezerState(body["path"], body["line"])
                    if state.is_frozen():
                        return state
                    await asyncio.sleep(_FREEZE_POLL_S)
                return None
        except (IntertieError, TimeoutError) as error:
            _log.info("cannot freeze a run", run=fields["run"], error=repr(error))
            await self._thaw(fields)
            return None

    async def _thaw(self, fields: protocol.Body) -> None:
        with suppress(IntertieError):  # The supervisor thaws when it loses the connection.
            await self._supervisor.call(protocol.THAW, fields)

    def schedule_stop(self, request: ScheduleProcessStop) -> None:
        """Send the times to the supervisor, which enforces them."""
        self._supervisor.submit(partial(self._schedule_stop, request))

    def set_timeout(self, request: SetProcessTimeout) -> None:
        """Send the timeout to the supervisor, and report its confirmation."""
        self._supervisor.submit(partial(self._set_timeout, request))

    def extend_deadline(self, request: ExtendDeadline) -> None:
        """Send the new deadline to the supervisor, which enforces it."""
        self._supervisor.submit(partial(self._extend_deadline, request))

    def shorten_deadlines(self, request: ShortenDeadlines) -> None:
        """Send the earlier deadlines to the supervisor, and report its confirmation."""
        self._supervisor.submit(partial(self._shorten_deadlines, request))

    def destroy(self, request: PurgeRun) -> None:
        """Delete the supervisor's record of an ended run."""
        self._supervisor.submit(partial(self._destroy, request))

    def recover(self) -> None:
        """Reconnect to the supervisor, which lists all of its runs."""
        self._supervisor.reconnect()

    def _submit(self, key: RunKey, step: str, request: Request) -> None:
        async def contained(client: SupervisorClient) -> None:
            with self._bulkhead.catch(key, step):
                await run_request(request, client)

        self._supervisor.submit(contained)

    async def _start(self, key: RunKey, spec: StartSpec, client: SupervisorClient) -> None:
        try:
            body = await client.request("start", **spec.to_body())
        except TooLargeError:
            self._post(StartRejected(key=key, retry=False, evidence={Evidence.ERRNO: "E2BIG"}))
        except ProtocolError as error:
            self._post(translate.to_start_rejected(key, error))
        else:
            self._supervisor.post_update(RunView.from_body(body))

    async def _stop(self, request: StopProcess, client: SupervisorClient) -> None:
        try:
            body = await client.request("stop", **translate.stop_fields(request))
        except ProtocolError as error:
            if error.reason == protocol.NOT_FOUND:
                self._post(StopTargetMissing(request.key))
            else:
                _log.warning("stop rejected", run=str(request.key), reason=error.reason)
        else:
            self._supervisor.post_update(RunView.from_body(body))

    async def _schedule_stop(self, request: ScheduleProcessStop, client: SupervisorClient) -> None:
        run = translate.run_fields(request.key, request.n)
        await client.request(
            "schedule", **run, term_boot_ns=request.term_at_ns, kill_boot_ns=request.kill_at_ns
        )

    async def _set_timeout(self, request: SetProcessTimeout, client: SupervisorClient) -> None:
        run = translate.run_fields(request.key, request.n)
        body = await client.request("timeout", **run, timeout_ms=request.timeout_ms)
        if body["changed"]:
            self._post(ProcessTimeoutSet(request.key, request.number))

    async def _stats(self, request: MeasureUsage, client: SupervisorClient) -> None:
        body = await client.request("usage", **translate.run_fields(request.key, request.n))
        self._post(translate.to_usage_measured(request.key, body))

    async def _extend_deadline(self, request: ExtendDeadline, client: SupervisorClient) -> None:
        hello = self._supervisor.hello
        assert hello is not None, "connected without a hello"
        runs = [translate.run_name(*run) for run in request.runs]
        await client.request(
            "extend", deadline_boot_ns=request.deadline_ns, boot_id=hello.boot_id, runs=runs
        )

    async def _shorten_deadlines(self, request: ShortenDeadlines, client: SupervisorClient) -> None:
        deadlines = {translate.run_name(*run): ns for run, ns in request.deadlines_ns.items()}
        if deadlines:
            await client.request("shorten", deadlines_boot_ns=deadlines)
        self._post(DeadlinesShortened(request.session))

    async def _destroy(self, request: PurgeRun, client: SupervisorClient) -> None:
        await client.request("purge", **translate.run_fields(request.key, request.n))
