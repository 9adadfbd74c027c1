"""Keeps a supervisor at hand: starts it, connects, tells the core what it has, and carries orders.

An order that finds no supervisor is dropped: when one answers, the core compares and orders again.
"""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass

from edge_agent.domain.events import (
    ExtendDeadline,
    MeasureUsage,
    Process,
    ProcessUpdated,
    RunKey,
    StartRejected,
    StopProcess,
    StopTargetMissing,
    SupervisorDown,
    SupervisorUp,
    UsageMeasured,
)
from edge_agent.drivers import translate
from edge_agent.drivers.supervisor_client import SupervisorClient, TooLargeError
from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.supervisor import protocol
from edge_agent.supervisor.protocol import Hello, ProtocolError
from edge_agent.supervisor.report import RunView
from edge_agent.supervisor.spec import MAX_MS, StartSpec
from intertie.telemetry.logs import logger
from intertie.values import changed

_FIRST_PAUSE_S = 0.02
_MOST_PAUSE_S = 1.0
_RETRY = frozenset({protocol.STORE_UNAVAILABLE, protocol.TABLE_FULL, protocol.SHUTTING_DOWN})
_SHARED = "Run the agent as root, with the right to mount; see docs/security.md."

_log = logger(__name__)


@dataclass(frozen=True, slots=True)
class Pings:
    """How a supervisor that hangs is found out."""

    every_s: float = 10.0
    within_s: float = 10.0


class Supervision:
    """See the module's text. For one event loop.

    Args:
        process: starts the supervisor.
        tell: takes events for the core.
        slot: whose user a run is, by its directory.
        has_outputs: whether a run wrote to its output or checkpoint directory.
        pings: how often to ask whether it still answers.
    """

    def __init__(
        self,
        process: SupervisorProcess,
        tell: Callable[[object], None],
        slot: Callable[[RunKey], int | None],
        has_outputs: Callable[[RunKey], bool],
        pings: Pings = Pings(),
    ) -> None:
        self._process = process
        self._tell = tell
        self._slot = slot
        self._has_outputs = has_outputs
        self.known: frozenset[RunKey] = frozenset()
        """The runs that the supervisor had when it was last connected."""
        self._pings = pings
        self._client: SupervisorClient | None = None
        self._task: asyncio.Task[None] | None = None
        self._orders: set[asyncio.Task[None]] = set()
        self.hello: Hello | None = None
        self.is_up = asyncio.Event()

    @property
    def incarnation(self) -> str:
        """`JOURNAL/LIFE` of the supervisor that was last spoken with.

        Another life with the same journal is proof of death.
        """
        return f"{self.journal}/{self.hello.started_boot_ns}" if self.hello else ""

    @property
    def journal(self) -> str:
        """The id of that supervisor's journal; one of an earlier version names its boot instead."""
        return (self.hello.journal or self.hello.boot_id) if self.hello else ""

    def start(self) -> None:
        """Begin."""
        self._task = asyncio.create_task(self._run(), name="supervisor")

    async def ready(self) -> None:
        """Return when a supervisor serves; raises why none ever will."""
        assert self._task is not None, "not started"
        up = asyncio.create_task(self.is_up.wait())
        try:
            await asyncio.wait((up, self._task), return_when=asyncio.FIRST_COMPLETED)
        finally:
            up.cancel()
        if self._task.done():
            self._task.result()

    async def ended(self) -> None:
        """Return when it was stopped; raises what broke it."""
        assert self._task is not None, "not started"
        await asyncio.wait((self._task,))
        if not self._task.cancelled():
            self._task.result()

    async def stop(self) -> None:
        """Leave the supervisor and its tasks alone; they go on."""
        tasks = [*self._orders, *([self._task] if self._task is not None else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._client is not None:
            self._client.close()

    def resync(self) -> None:
        """Tell everything again, to a core that was made afresh."""
        if self._client is not None:
            self._client.close()

    # --- the connection --------------------------------------------------------------------------

    async def _run(self) -> None:
        pause_s = _FIRST_PAUSE_S
        while True:
            try:
                await self._serve()
                pause_s = _FIRST_PAUSE_S
            except (OSError, TimeoutError):
                self._process.ensure()
            except ProtocolError as fault:
                _log.error(
                    "the supervisor cannot be used", reason=fault.reason, fault=fault.message
                )
                pause_s = _MOST_PAUSE_S
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 1.5, _MOST_PAUSE_S)

    async def _serve(self) -> None:
        """One connection, from hello to its end."""
        async with asyncio.timeout(self._pings.within_s):
            client, hello = await SupervisorClient.connect(self._process.socket_path, self._noted)
        try:
            async with asyncio.timeout(self._pings.within_s):
                body = await client.ask("list")
            views = [RunView.from_body(each) for each in body["runs"]]
            processes = [self._process_of(view) for view in views]
            self._client, self.hello = client, hello
            self.known = frozenset(process.key for process in processes)
            self._tell(
                SupervisorUp(
                    incarnation=self.incarnation,
                    processes=tuple(changed(each, slot=self._slot(each.key)) for each in processes),
                )
            )
            self.is_up.set()
            _log.info("supervisor serves", pid=hello.pid, backend=hello.backend, runs=len(views))
            if protocol.OWN_MOUNTS not in hello.features:
                _log.warning("tasks share /tmp, /dev/shm and device files", remedy=_SHARED)
            await self._until_closed(client)
        finally:
            client.close()
            if self._client is client:
                self._client = None
                self.is_up.clear()
                self._tell(SupervisorDown())
                _log.warning("supervisor away", pid=hello.pid)
            self._process.reap()

    async def _until_closed(self, client: SupervisorClient) -> None:
        while not client.closed.done():
            await asyncio.wait({client.closed}, timeout=self._pings.every_s)
            if not client.closed.done():
                async with asyncio.timeout(self._pings.within_s):
                    await client.ask("status")

    def _process_of(self, view: RunView) -> Process:
        process = translate.to_process(view)
        if process.end is None or not self._has_outputs(process.key):
            return process
        return changed(process, end=changed(process.end, has_outputs=True))

    def _noted(self, _note: str, view: RunView) -> None:
        self._tell(ProcessUpdated(self._process_of(view)))

    # --- orders ----------------------------------------------------------------------------------

    def launch(self, key: RunKey, spec: StartSpec, supervisor: str) -> None:
        """Start a run, under this life of the supervisor or not at all."""
        if supervisor == self.incarnation:
            self._order(self._launch, key, spec)

    async def _launch(self, client: SupervisorClient, key: RunKey, spec: StartSpec) -> None:
        try:
            view = RunView.from_body(await client.ask("start", **spec.to_body()))
        except TooLargeError:
            self._tell(StartRejected(key=key, retry=False, evidence={"errno": "E2BIG"}))
        except ProtocolError as fault:
            self._tell(_refused(key, fault))
        else:
            self._tell(ProcessUpdated(self._process_of(view)))

    def halt(self, effect: StopProcess) -> None:
        """Stop a run: SIGTERM at once is its notice, SIGKILL follows."""
        self._order(self._halt, effect)

    async def _halt(self, client: SupervisorClient, effect: StopProcess) -> None:
        try:
            body = await client.ask(
                "stop",
                run=translate.run_name(effect.key.task, effect.n),
                token=list(translate.supervisor_token(effect.key.token)),
                reason=effect.reason,
                notice_ms=0,
                grace_ms=min(max(effect.notice_ms, 0), MAX_MS),
            )
        except ProtocolError as fault:
            if fault.reason == protocol.NOT_FOUND:
                self._tell(StopTargetMissing(effect.key))
            else:
                _log.warning("stop refused", run=str(effect.key), reason=fault.reason)
        else:
            self._tell(ProcessUpdated(self._process_of(RunView.from_body(body))))

    def extend(self, effect: ExtendDeadline) -> None:
        """Move the deadline of all runs that have one."""
        self._order(self._extend, effect)

    async def _extend(self, client: SupervisorClient, effect: ExtendDeadline) -> None:
        assert self.hello is not None, "a client without a hello"
        await client.ask(
            "extend", deadline_boot_ns=effect.deadline_ns, boot_id=self.hello.boot_id, runs=None
        )

    def measure(self, effect: MeasureUsage) -> None:
        """Ask what a run has used."""
        self._order(self._measure, effect)

    async def _measure(self, client: SupervisorClient, effect: MeasureUsage) -> None:
        body = await client.ask(
            "usage",
            run=translate.run_name(effect.key.task, effect.n),
            token=list(translate.supervisor_token(effect.key.token)),
        )
        usage = body["usage"]
        self._tell(
            UsageMeasured(
                key=effect.key,
                at_ns=body["boot_ns"],
                cpu_ms=(usage["cpu_ns"] or 0) // translate.NS_PER_MS,
                memory_peak=usage["memory_peak_bytes"] or usage["memory_bytes"] or 0,
            )
        )

    def forget(self, key: RunKey, n: int) -> None:
        """Drop the supervisor's record of an ended run."""
        self._order(self._forget, key, n)

    async def _forget(self, client: SupervisorClient, key: RunKey, n: int) -> None:
        token = list(translate.supervisor_token(key.token))
        await client.ask("forget", run=translate.run_name(key.task, n), token=token)

    def _order(self, carry: Callable[..., Coroutine[None, None, None]], *arguments: object) -> None:
        client = self._client
        if client is None:
            return
        task = asyncio.create_task(self._carried(carry, client, *arguments))
        self._orders.add(task)
        task.add_done_callback(self._orders.discard)

    async def _carried(
        self,
        carry: Callable[..., Coroutine[None, None, None]],
        client: SupervisorClient,
        *arguments: object,
    ) -> None:
        """Made here, not by the caller: a task cancelled before it begins leaves no coroutine."""
        try:
            await carry(client, *arguments)
        except OSError:
            return  # the connection broke: whoever comes next is told again
        except ProtocolError as fault:
            _log.info("supervisor refused", reason=fault.reason, fault=fault.message)


def _refused(key: RunKey, fault: ProtocolError) -> StartRejected:
    match fault.reason:
        case protocol.STALE_TOKEN:
            return StartRejected(key=key, retry=False, evidence={"superseded": fault.message})
        case reason if reason in _RETRY or reason == protocol.DEADLINE_PASSED:
            return StartRejected(key=key, retry=True)
        case _:
            text = f"{fault.field}: {fault.message}" if fault.field else fault.message
            return StartRejected(key=key, retry=False, evidence={"staging": text})
