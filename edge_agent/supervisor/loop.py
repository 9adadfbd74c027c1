"""The supervisor's event loop: feed events to the run table and apply its effects.

The guarantees depend on the order within an iteration:

1. Deadlines, so that overdue runs are killed first after a suspend.
2. Exited children, then ready pipes and requests. Signals are sent immediately.
3. One commit of all changed records (`disk/outbox.py`).
4. Replies, notifications and spawns.
"""

import os
import selectors
import signal
import time
from collections import deque
from collections.abc import Callable, Iterator

from edge_agent.supervisor import protocol
from edge_agent.supervisor.diagnostics import log
from edge_agent.supervisor.disk.journal import Journal
from edge_agent.supervisor.disk.outbox import Broadcast, CommitBuffer
from edge_agent.supervisor.domain.events import (
    Drop,
    Effect,
    Event,
    Exited,
    Notice,
    Notify,
    PlacementKey,
    Poll,
    Preempted,
    Reject,
    Release,
    Save,
    SendReply,
    Shutdown,
    Spawn,
    SpawnFailed,
    StartRequested,
    Sweep,
    Swept,
    Terminate,
    TimerDue,
)
from edge_agent.supervisor.domain.table import RunTable
from edge_agent.supervisor.machine import linux, procfs
from edge_agent.supervisor.machine.cgroup import Backend
from edge_agent.supervisor.machine.children import Children
from edge_agent.supervisor.machine.containment import NO_GROUPS
from edge_agent.supervisor.machine.freezes import FrozenRuns
from edge_agent.supervisor.machine.process import to_start_failure
from edge_agent.supervisor.protocol import Body, Hello, ProtocolError
from edge_agent.supervisor.report import RUNNING, STARTING
from edge_agent.supervisor.requests import READS, parse_change, parse_start, read_key
from edge_agent.supervisor.server import SocketServer
from edge_agent.supervisor.spec import StartSpec

HANDLED_SIGNALS = (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT)
IGNORED_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGHUP)
"""The supervisor blocks both sets of signals, and reads the first from a signalfd."""
_TERMINATED = 128 + signal.SIGTERM
_SIGNAL_WAIT_S = {False: 0.01, True: 0.25}
_SIGNAL_WAIT_REST_NS = 2_500_000_000
"""The pause between two long waits. Any task can cause one, and it blocks the supervisor."""
_FIRST_HELLO_TIMEOUT_NS = 30_000_000_000
"""How long a new supervisor waits for its agent to connect.

It then assumes that the agent has died, and disables the cgroup controllers if they would keep
systemd from starting another one (see `BackendV2.suspend`).
"""


class EventLoop:
    """Owns the selector and performs all I/O for the run table."""

    def __init__(
        self,
        table: RunTable,
        journal: Journal,
        backend: Backend | None,
        socket_path: str,
        task_open_files: int,
        pilot_grace_ms: int | None = None,
    ) -> None:
        self._pilot_grace_ms = pilot_grace_ms
        self._next_long_wait_ns = 0
        self._table = table
        self._outbox = CommitBuffer(journal, linux.boot_ns)
        self._events: deque[Event] = deque()
        self._specs: dict[PlacementKey, StartSpec] = {}
        self._selector = selectors.DefaultSelector()
        self._timer = linux.BootTimer()
        self._children = Children(
            self._selector, backend, linux.boot_ns, self._events.append, task_open_files
        )
        self._backend = backend
        self._journal_id = journal.supervisor_id
        self._started_boot_ns = linux.boot_ns()
        self._first_hello_due_ns: int | None = self._started_boot_ns + _FIRST_HELLO_TIMEOUT_NS
        self._frozen = FrozenRuns()
        self._server = SocketServer(
            self._selector,
            socket_path,
            self._request,
            self._frozen.thaw_all,
            self._children.suspend,
        )

    def run(self) -> None:
        """Serve until a shutdown is complete."""
        signals = _catch_signals()
        self._selector.register(self._timer.fd, selectors.EVENT_READ, self._timer.clear)
        self._selector.register(signals, selectors.EVENT_READ, lambda: self._on_signal(signals))
        try:
            while not self._finished():
                due = self._next_due()
                self._timer.arm(due)
                ready = [key.data for key, _ in self._selector.select()]
                if due is not None and due <= linux.boot_ns():
                    self._events.append(TimerDue())
                self._iterate(ready)
            self._children.idle_networks.close()
        finally:
            self._server.close()
            self._timer.close()

    def _finished(self) -> bool:
        return self._table.draining and not self._table.live and not self._outbox.behind

    def _iterate(self, ready: list[Callable[[], None]]) -> None:
        self._frozen.expire(linux.boot_ns())
        self._children.idle_networks.expire(linux.boot_ns())
        self._children.send_heartbeats(linux.boot_ns())
        self._children.resume_output(linux.boot_ns())
        self._handle_events()
        exits = self._children.reap()
        if exits:
            self._await_preemption(exits)
        self._events.extend(exits)
        self._handle_events()
        for callback in ready:
            callback()
            self._handle_events()
        self._events.extend(self._children.measure_disks(linux.boot_ns()))
        self._events.extend(self._children.measure_memory(linux.boot_ns()))
        self._handle_events()
        while self._outbox.due:
            self._commit()
        self._server.flush()
        if self._first_hello_due_ns is not None and self._first_hello_due_ns <= linux.boot_ns():
            self._first_hello_due_ns = None
            self._children.suspend()

    def _next_due(self) -> int | None:
        networks = self._children.idle_networks
        parts = (self._table, self._children, self._outbox, self._frozen, networks)
        instants = (self._first_hello_due_ns, *(part.next_due() for part in parts))
        return min((instant for instant in instants if instant is not None), default=None)

    def _on_signal(self, signals: int) -> None:
        received, grace_ms = linux.read_signals(signals), self._pilot_grace_ms
        if signal.SIGTERM in received:
            self._on_sigterm()
        if signal.SIGINT in received:
            self._events.append(Shutdown(at_once=grace_ms is not None))

    def _on_sigterm(self) -> None:
        grace_ms = self._pilot_grace_ms
        self._events.append(Shutdown(is_orderly=True) if grace_ms is None else Preempted(grace_ms))

    def _await_preemption(self, exits: list[Exited]) -> None:
        """Wait briefly for SIGTERM, because Slurm and systemd signal all processes one by one.

        A task that exits with 0 after saving its work would otherwise count as finished.
        """
        by_itself = [each for each in exits if self._table.runs[each.key].by is None]
        is_likely = any(e.signal == signal.SIGTERM or e.code == _TERMINATED for e in by_itself)
        is_likely = is_likely and linux.boot_ns() >= self._next_long_wait_ns
        wait_s = _SIGNAL_WAIT_S[is_likely]
        if self._pilot_grace_ms is None and not is_likely:
            wait_s = 0  # A wait after every exit would limit the node's rate of tasks.
        if by_itself and signal.sigtimedwait([signal.SIGTERM], wait_s):
            self._on_sigterm()
        elif is_likely:
            self._next_long_wait_ns = linux.boot_ns() + _SIGNAL_WAIT_REST_NS

    # -- requests ----------------------------------------------------------------------------------

    def _request(self, tag: int, op: str, body: Body) -> None:
        if op in READS:
            self._outbox.put(SendReply(tag, self._read(op, body)))
        elif op == protocol.FREEZE:  # Nothing is stored, so it also works with a full disk.
            self._server.reply(tag, self._freeze(read_key(body), body.get("max_ms")))
        elif op == protocol.THAW:
            self._frozen.thaw(read_key(body))
            self._server.reply(tag, {})
        elif op == protocol.DROP_NETWORK:
            self._server.reply(tag, {"left": self._children.idle_networks.drop_oldest()})
        elif op == "start":
            event, spec = parse_start(body, tag, os.urandom(procfs.MARK_BYTES).hex())
            self._specs.setdefault(event.admission.key, spec)
            self._events.append(event)
        else:
            self._events.append(parse_change(op, body, tag))

    def _freeze(self, key: PlacementKey, max_ms: object) -> Body:
        run = self._table.runs.get(key)
        # A stopping run needs its whole grace period.
        if run is None or run.state != RUNNING or not isinstance(max_ms, int):
            return {}
        group = self._children.cgroup(key)
        state = (
            self._frozen.freeze(key, group, linux.boot_ns(), max_ms * 1_000_000) if group else None
        )
        return state._asdict() if state else {}

    def _read(self, op: str, body: Body) -> Body:
        table = self._table
        if op == "hello":
            self._first_hello_due_ns = None
            self._children.resume()
            return self._hello(protocol.negotiate_version(body.get("versions"))).to_body()
        if self._outbox.behind:
            message = "the latest changes are not on disk yet: retry later"
            raise ProtocolError(protocol.STORE_UNAVAILABLE, message)
        if op == "list":
            return {"runs": [run.view(table.boot_id).to_body() for run in table.runs.values()]}
        if op == "status":
            return self._status()
        key = read_key(body)
        if key not in table.runs:
            raise ProtocolError(protocol.NOT_FOUND, "no such run under this token", "run")
        with self._children.contained(key):
            if op == "processes":
                return {"pids": self._children.pids(key)}
            return {
                "run": table.runs[key].view(table.boot_id).to_body(),
                "usage": self._children.usage(key)._asdict(),
                "boot_ns": linux.boot_ns(),
            }
        raise ProtocolError(protocol.INTERNAL, "the run cannot be measured", "run")

    def _status(self) -> Body:
        return {
            **self._hello(protocol.VERSION_NEWEST).to_body(),
            "runs": len(self._table.runs),
            "live": len(self._table.live),
            "fences": len(self._table.fences),
            "draining": self._table.draining,
            "rss_bytes": procfs.resident_bytes(),
            "cpu_ns": time.process_time_ns(),
        }

    def _hello(self, version: int) -> Hello:
        return Hello(
            version=version,
            pid=os.getpid(),
            boot_id=self._table.boot_id,
            boot_ns=linux.boot_ns(),
            started_boot_ns=self._started_boot_ns,
            backend=self._backend.name if self._backend else NO_GROUPS,
            journal=self._journal_id,
        )

    # -- events and effects ------------------------------------------------------------------------

    def _handle_events(self) -> None:
        while self._events:
            event = self._events.popleft()
            for effect in self._table.handle(event, linux.boot_ns()):
                self._apply_effect(effect)
            if isinstance(event, StartRequested):
                self._drop_unneeded_spec(event.admission.key)

    def _drop_unneeded_spec(self, key: PlacementKey) -> None:
        run = self._table.runs.get(key)
        if run is None or run.state != STARTING or run.pid is not None:
            self._specs.pop(key, None)

    def _apply_effect(self, effect: Effect) -> None:
        """Apply process effects immediately, and queue the others for the next commit."""
        if isinstance(effect, Notice | Terminate | Sweep):
            self._frozen.thaw(effect.key)
        if isinstance(effect, Sweep):
            self._events.append(self._sweep(effect.key))
        elif isinstance(effect, Poll | Notice | Terminate):
            with self._children.contained(effect.key):  # SIGKILL follows in any case.
                self._apply_graceful_stop(effect)
        elif isinstance(effect, Release):
            self._specs.pop(effect.key, None)
            self._children.release(effect.key)
        elif isinstance(effect, Save):
            self._outbox.save(effect)
        elif isinstance(effect, Drop):
            self._outbox.drop(effect)
        elif isinstance(effect, Notify):
            view = self._table.runs[effect.key].view(self._table.boot_id)
            self._outbox.put(Broadcast(effect.note, view.to_body()))
        else:
            self._outbox.put(effect)

    def _sweep(self, key: PlacementKey) -> Swept:
        table, now = self._table, linux.boot_ns()
        return self._children.sweep(
            key, may_wait=table.may_wait_for_scan(key, now), may_drain=table.may_delay_end(key, now)
        )

    def _apply_graceful_stop(self, effect: Poll | Notice | Terminate) -> None:
        if isinstance(effect, Poll):
            self._events.append(self._children.poll(effect.key))
        elif isinstance(effect, Notice):
            self._children.notice(effect)
        else:
            self._children.terminate(effect.key)

    def _commit(self) -> None:
        effects, error = self._outbox.commit(self._table.runs, self._table.fences)
        if error is not None:
            log("commit_failed", error=str(error))
        spawns = []
        for effect in effects:
            if isinstance(effect, Spawn):
                spawns.append(effect.key)
            elif isinstance(effect, SendReply):
                self._server.reply(effect.tag, effect.result)
            elif isinstance(effect, Reject):
                self._server.reject(effect.tag, effect.error)
            else:
                self._server.broadcast(effect.note, effect.run)
        if error is not None:
            self._events.extend(
                SpawnFailed(key, to_start_failure("journal", error)) for key in spawns
            )
        else:
            self._events.extend(self._children.spawn(self._starts(spawns)))
        self._handle_events()

    def _starts(self, keys: list[PlacementKey]) -> Iterator[tuple[PlacementKey, StartSpec, str]]:
        """Yield the runs to spawn, skipping those that were stopped before the commit."""
        for key in keys:
            run, spec = self._table.runs.get(key), self._specs.pop(key, None)
            if run is not None and run.state == STARTING and spec is not None:
                yield key, spec, run.mark


def _catch_signals() -> int:
    """Block the signals that would terminate the supervisor, and return a signalfd.

    All dispositions are reset to the default, so a child only has to unblock signals and does not
    inherit ignored ones.
    """
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, (*HANDLED_SIGNALS, *IGNORED_SIGNALS))
    return linux.signal_fd(HANDLED_SIGNALS)
