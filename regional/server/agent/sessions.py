"""The registry of open sessions with agents.

Each node has one session. A second process with the same node ID is rejected while the first is
alive. If the same process reconnects, its new session replaces the old one immediately.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from intertie.api.agent.v1 import session_pb2
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason, error
from serverlib.model.agent_session import AgentByteChunk, AgentHello, AgentRead, FromRegionToAgent
from serverlib.model.pilots import is_pilot
from serverlib.rpc.outbox import Outbox
from serverlib.wire.agent import scheduler_message_to_pb

RESPONSE_MARGIN_S = scaled(5.0)
"""Time to wait for a log chunk in addition to the request's own `wait_ms`."""
_REFUSAL_TTL_NS = 300_000 * NS_PER_MS
"""A refused agent keeps trying, so one that has not tried for this long was stopped."""

_log = logger(__name__)


@dataclass(slots=True)
class AgentSession:
    """One stream from an agent."""

    number: int
    hello: AgentHello
    last_seen_ns: int
    outbox: Outbox[session_pb2.SchedulerMessage] = field(default_factory=Outbox)


class AgentSessions:
    """The current session of each node.

    Args:
        clock: Measures how long a session has been idle.
        takeover_after_ms: Idle time after which another process may use the node's ID.
        max_nodes: Maximum number of connected nodes.
        alarm: Called if two agents claim one node ID.
    """

    def __init__(
        self, clock: Clock, *, takeover_after_ms: int, max_nodes: int, alarm: Callable[[str], None]
    ) -> None:
        self._clock = clock
        self._takeover_after_ns = takeover_after_ms * NS_PER_MS
        self._max_nodes = max_nodes
        self._alarm = alarm
        self._by_node: dict[str, AgentSession] = {}
        self._refusals: dict[str, tuple[int, str]] = {}
        self._numbers = itertools.count(1)
        self._reads: dict[tuple[str, int], asyncio.Future[AgentByteChunk]] = {}
        self._read_ids = itertools.count(1)

    def __len__(self) -> int:
        return len(self._by_node)

    def open(self, hello: AgentHello) -> AgentSession:
        """Register a new session.

        Raises:
            IntertieError: SESSION_TAKEN if another live process has this node ID; QUOTA_EXCEEDED if
                the region is full.
        """
        now_ns = self._clock.now().boot_ns
        before = self._by_node.get(hello.node)
        if before is None and len(self._by_node) >= self._max_nodes:
            raise error(
                Reason.QUOTA_EXCEEDED,
                f"The region has reached its limit of {self._max_nodes} connected nodes.",
                remedy="Raise max_nodes in the region's configuration (docs/operate/sizing.md).",
            )
        if before is not None:
            if before.hello.incarnation != hello.incarnation and self._is_alive(before, now_ns):
                _log.error(
                    "ALARM: two agents claim the same node ID",
                    node=hello.node,
                    attached=before.hello.incarnation,
                    refused=hello.incarnation,
                )
                self._alarm("node_session_taken")
                raise _session_taken_error(before)
            before.outbox.close(_session_taken_error(before))
        session = AgentSession(next(self._numbers), hello, now_ns)
        self._refusals.pop(hello.node, None)
        self._by_node[hello.node] = session
        return session

    @contextmanager
    def validating(self, node: str) -> Iterator[None]:
        """Record an error that the block raises as the reason why a node is refused."""
        try:
            yield
        except IntertieError as exc:
            _log.warning("node refused", node=node, error=exc.message)
            self._refusals[node] = (self._clock.now().boot_ns, exc.message[:300])
            raise

    def refusals(self) -> dict[str, str]:
        """Return the reason for each node that was recently refused and has not attached since."""
        since_ns = self._clock.now().boot_ns - _REFUSAL_TTL_NS
        return {node: why for node, (at_ns, why) in self._refusals.items() if at_ns > since_ns}

    def on_message(self, session: AgentSession) -> None:
        """Record that a message arrived on a session."""
        session.last_seen_ns = self._clock.now().boot_ns

    def remove(self, session: AgentSession) -> None:
        """Close and remove a session whose stream has ended."""
        session.outbox.close()
        if self._by_node.get(session.hello.node) is session:
            del self._by_node[session.hello.node]

    def send(self, node: str, number: int, message: FromRegionToAgent) -> None:
        """Queue a message on the session with this number. Drop it if that session has ended."""
        session = self._by_node.get(node)
        if session is not None and session.number == number:
            session.outbox.put(scheduler_message_to_pb(message))

    def is_attached(self, node: str) -> bool:
        """Return whether a node has a session."""
        return node in self._by_node

    def send_now(self, node: str, message: FromRegionToAgent) -> bool:
        """Queue a message on a node's current session. Return False if it is not connected."""
        if (session := self._by_node.get(node)) is not None:
            session.outbox.put(scheduler_message_to_pb(message))
        return session is not None

    def reject(self, node: str, number: int, run: str) -> None:
        """Close a session because `run` may still be alive under a different supervisor.

        Without a run, the node is drained, or it is a pilot that has ended.
        """
        session = self._by_node.get(node)
        if session is None or session.number != number:
            return
        if not run:
            # The node keeps its last runs in its journal until it has their acknowledgements.
            session.outbox.close_after_queued(
                pilot_ended_error(node) if is_pilot(node) else _drained_error(node)
            )
        else:
            _log.error("ALARM: a node reconnected with a different supervisor", node=node, run=run)
            self._alarm("node_session_taken")
            session.outbox.close(_other_supervisor_error(node, run))

    def close_all(self, reason: IntertieError) -> None:
        """Close all sessions."""
        for session in list(self._by_node.values()):
            session.outbox.close(reason)

    def _is_alive(self, session: AgentSession, now_ns: int) -> bool:
        return (
            not session.outbox.is_closed and now_ns - session.last_seen_ns < self._takeover_after_ns
        )

    # --- reading live logs -----------------------------------------------------------------------

    async def read(self, node: str, request: AgentRead) -> AgentByteChunk:
        """Read a chunk of a live log from a node. This method assigns the request ID.

        Raises:
            IntertieError: NODE_UNREACHABLE.
        """
        session = self._by_node.get(node)
        if session is None:
            raise _unreachable(node)
        id_ = next(self._read_ids)
        future: asyncio.Future[AgentByteChunk] = asyncio.get_running_loop().create_future()
        self._reads[node, id_] = future
        session.outbox.put(
            scheduler_message_to_pb(
                AgentRead(
                    id=id_,
                    task=request.task,
                    run=request.run,
                    stream=request.stream,
                    offset=request.offset,
                    limit=request.limit,
                    wait_ms=request.wait_ms,
                )
            )
        )
        try:
            async with asyncio.timeout(request.wait_ms / 1000 + RESPONSE_MARGIN_S):
                return await future
        except TimeoutError:
            raise _unreachable(node) from None
        finally:
            del self._reads[node, id_]

    def on_response(self, node: str, chunk: AgentByteChunk) -> None:
        """Deliver a reply, unless the request has timed out or was sent to another node."""
        future = self._reads.get((node, chunk.id))
        if future is not None and not future.done():
            future.set_result(chunk)


def pilot_ended_error(node: str) -> IntertieError:
    """Return the error for a pilot that may no longer use its identity."""
    message = f"The pilot {node} has left, or its lease has expired."
    return error(Reason.BANNED, message, remedy="Start a new pilot.")


def _drained_error(node: str) -> IntertieError:
    """Return the error that tells a draining agent to exit. Its next process may connect."""
    return error(Reason.BANNED, f"The node {node} is drained.", remedy="Start its agent again.")


def _session_taken_error(before: AgentSession) -> IntertieError:
    return error(
        Reason.SESSION_TAKEN,
        f"Another process is attached as node {before.hello.node} "
        f"(incarnation {before.hello.incarnation[:60]}).",
        remedy="Stop one of them, or give it its own identity.",
        metadata={"node": before.hello.node},
    )


def _other_supervisor_error(node: str, run: str) -> IntertieError:
    return error(
        Reason.SESSION_TAKEN,
        (
            f"{run} may still be running under another supervisor of {node}, on another machine or "
            "with another state_dir."
        ),
        remedy=(
            "Start the agent on its former machine with its former state_dir. If that is "
            "lost, stop "
            f"all tasks there and confirm it: intertie pool node remove {node} --reason REASON."
        ),
        metadata={"node": node},
    )


def _unreachable(node: str) -> IntertieError:
    return error(
        Reason.NODE_UNREACHABLE,
        f"Node {node} is unreachable.",
        remedy="Try again. The region stores the log after the run has ended.",
        retry_after_ms=2_000,
    )
