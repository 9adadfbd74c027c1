"""The effects that the region's core returns, and the buffer that collects them.

The runtime commits durable effects first and dispatches external effects only after the commit.
"""

from collections.abc import Sequence

from intertie.base.interfaces import Now
from intertie.base.values import Value
from intertie.errors import IntertieError
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.health import HealthState
from intertie.model.partners import OWN_FEDERATION
from regional.domain import metering_records
from regional.domain.events import OperatorRequest
from regional.domain.metering_records import Body
from regional.domain.rows import PENDING, REQUESTS, SHARD, pending_key
from regional.domain.runs.run import RegionRank
from regional.domain.settings import Site
from serverlib.model.agent_session import FromRegionToAgent
from serverlib.model.federation_session import FromRegion
from serverlib.runtime.effects import CheckOwnership, Durable, Fail, Reply, Reserve, Write


class ToFederation(Value, frozen=True, kw_only=True):
    """Send a message to the federation. It is dropped if the session has ended."""

    session_id: int
    message: FromRegion


class ToNode(Value, frozen=True, kw_only=True):
    """Send a message to a node. It is dropped if the session has ended."""

    node: str
    session_id: int
    message: FromRegionToAgent


class CloseFederationSession(Value, frozen=True, kw_only=True):
    """Close a federation session and reconnect."""

    session_id: int
    reason: str


class RejectNode(Value, frozen=True, kw_only=True):
    """Close the session of a node because `run` may be alive under another supervisor.

    Without a run, the node is drained, or it is a pilot that has ended.
    """

    node: str
    session_id: int
    run: str = ""


class ReconnectNodes(Value, frozen=True, kw_only=True):
    """Close all agent sessions, so that the agents reconnect and report their runs again."""

    reason: str


class UsagePending(Value, frozen=True, kw_only=True):
    """Wake the sequencer: `count` usage records were added."""

    count: int


class WakeProvider(Value, frozen=True):
    """Query a provider now, because the queue needs more of its pilots."""

    name: str


class ImportCheckpoint(Value, frozen=True):
    """Fetch the checkpoint of a queued run, given as its rank 0, from another region."""

    run: RegionRank


class Alarm(Value, frozen=True, kw_only=True):
    """Report a problem that needs an operator. `kind` is the metric label."""

    kind: str
    message: str
    node: str = ""


class HealthChanged(Value, frozen=True):
    """Audit the new state of a node, or of its device with UUID `device`."""

    node: str
    device: str
    state: HealthState
    by: str
    reason: str
    at_ms: int


ExternalEffect = (
    ToFederation
    | ToNode
    | CloseFederationSession
    | RejectNode
    | ReconnectNodes
    | UsagePending
    | WakeProvider
    | ImportCheckpoint
    | Alarm
    | HealthChanged
    | CircuitBreakerChanged
)
RegionEffect = Durable | Reply | Fail | ExternalEffect


class EffectBuffer:
    """Holds the time of the event that is being handled, and collects its effects."""

    def __init__(self, site: Site, now: Now) -> None:
        self.now = now
        self._site = site
        self._effects: list[RegionEffect] = []
        self._usage_count = 0

    def begin(self, now: Now) -> None:
        """Start collecting for a new event."""
        self.now = now
        self._effects = []
        self._usage_count = 0

    def finish(self) -> Sequence[RegionEffect]:
        """Return the effects of the current event, in order."""
        if self._usage_count:
            self.emit(UsagePending(count=self._usage_count))
        if self._effects and self._site.is_shared:
            # A scheduler that was replaced without noticing must not send anything. It would grant
            # leases that its successor does not wait for, and stop the successor's runs as orphans.
            self.emit(CheckOwnership(SHARD))
        return self._effects

    def emit(self, effect: RegionEffect) -> None:
        """Add an effect."""
        self._effects.append(effect)

    def add_usage(self, body: Body, federation: str = OWN_FEDERATION) -> None:
        """Store a usage record for the sequencer of a federation's log."""
        assert federation or body["region"] == self._site.region, (
            "a region meters only its own usage"
        )
        key = pending_key(body["rid"], federation)
        self.emit(Write(SHARD, PENDING, key, metering_records.pending_bytes(body)))
        self._usage_count += 1

    def reply(self, request: OperatorRequest, value: object, *, result: str) -> None:
        """Answer a request with `value`. A retry with the same request ID gets `result`."""
        self.emit(Reserve(SHARD, REQUESTS, request.request_id, request.request_digest, result))
        self.emit(Reply(request.correlation_id, value))

    def fail(self, request: OperatorRequest, cause: IntertieError) -> None:
        """Answer a request with an error."""
        self.emit(Fail(request.correlation_id, cause))
