"""What happens to a region: events in, outward effects out.

Messages are the values of `intertie.model.federation_session` and `intertie.model.agent_session`,
wrapped with the link that they came by. The shell has verified grants before the core hears of an
assignment.
"""

from collections.abc import Mapping

from intertie.metering.grant import SignedGrant
from intertie.model.agent_session import AgentHello, FromAgent, FromRegionToAgent
from intertie.model.federation_session import Assignment, FromFederation, FromRegion
from intertie.model.lending import Lending, Quantity
from intertie.model.spec import TaskSpec
from intertie.residency import Policy
from intertie.values import Value, field
from regional.domain.restore.replay import LoggedRun
from regional.domain.runs.run import RegionRun


class FederationConnected(Value, frozen=True, kw_only=True):
    """The link to a replica stands; `generation` and `shard_epoch` as in its hello."""

    session_id: int
    replica: str
    generation: int = 1
    shard_epoch: int = 0
    supports_resync: bool = False
    """Whether it sends a restored region the runs that this one lacks."""


class FederationDisconnected(Value, frozen=True, kw_only=True):
    """The link to a replica broke."""

    session_id: int


class FederationMessage(Value, frozen=True, kw_only=True):
    """A message of the federation (not an assignment)."""

    session_id: int
    message: FromFederation


class PolicyReceived(Value, frozen=True, kw_only=True):
    """The federation says which residency policy holds; its digest was checked."""

    revision: int
    policy: Policy


class Assigned(Value, frozen=True, kw_only=True):
    """An assignment whose grant was verified: what was granted, cited by its digest."""

    session_id: int
    assignment: Assignment
    spec: TaskSpec
    budget_ms: int
    grant_sha256: str
    signed: SignedGrant | None = None


class AssignRefused(Value, frozen=True, kw_only=True):
    """An assignment whose grant does not hold."""

    session_id: int
    assignment: Assignment
    reason: str
    message: str


class RenewalSent(Value, frozen=True, kw_only=True):
    """The shell has sent a lease renewal: the lease counts from `sent_ns` (boot clock), read before
    it was sent, however long this event waits for its batch.
    """

    seq: int
    sent_ns: int


class RestoreDetected(Value, frozen=True, kw_only=True):
    """The witness knows more of our log than its `size` records here: the store is an old copy."""

    correlation_id: int
    size: int


class LogReplayed(Value, frozen=True, kw_only=True):
    """Our log is back; `known_runs`: what it says of our runs, by their keys; `unknown_runs`: of
    the rest.
    """

    correlation_id: int
    known_runs: Mapping[str, LoggedRun]
    unknown_runs: Mapping[str, LoggedRun] = field(default_factory=dict)


class NoFederation(Value, frozen=True, kw_only=True):
    """The region is in no federation."""


class NodeConnected(Value, frozen=True, kw_only=True):
    """An agent attached."""

    session_id: int
    hello: AgentHello


class NodeDisconnected(Value, frozen=True, kw_only=True):
    """An agent's stream ended."""

    session_id: int
    node: str


class NodeMessage(Value, frozen=True, kw_only=True):
    """A message of an agent."""

    session_id: int
    node: str
    message: FromAgent


class CreateNative(Value, frozen=True, kw_only=True):
    """The operator submits a task of the region's own."""

    correlation_id: int
    task: str
    spec: TaskSpec
    principal: str
    request_id: str
    request_digest: str


class EvictRun(Value, frozen=True, kw_only=True):
    """The operator stops a run."""

    correlation_id: int
    task: str
    reason: str
    request_id: str
    request_digest: str


class SetLending(Value, frozen=True, kw_only=True):
    """The operator replaces the lending policy; `revision` is the one replaced, -1 = whichever."""

    correlation_id: int
    policy: Lending
    revision: int
    request_id: str
    request_digest: str


class CreateReclaim(Value, frozen=True, kw_only=True):
    """The operator takes an amount back within `deadline_ms`, for `for_ms` (0 = until returned)."""

    correlation_id: int
    name: str
    quantity: Quantity
    deadline_ms: int
    for_ms: int
    reason: str
    request_id: str
    request_digest: str


class ReturnReclaim(Value, frozen=True, kw_only=True):
    """The operator lends again what a reclaim took back."""

    correlation_id: int
    name: str
    request_id: str
    request_digest: str


class RemoveNode(Value, frozen=True, kw_only=True):
    """The operator attests that no process of a task can live on a node any longer."""

    correlation_id: int
    node: str
    reason: str
    request_id: str
    request_digest: str


class AdjustUsage(Value, frozen=True, kw_only=True):
    """The operator corrects a record: `original` are the bytes of its leaf.

    `run` is the key of the record's run, `closed` its row if it was closed when that was read.
    """

    correlation_id: int
    original: bytes
    run: str
    closed: RegionRun | None
    n: int
    quantity: int
    reason: str
    request_id: str
    request_digest: str


class QuarantineNode(Value, frozen=True, kw_only=True):
    """The operator sets a node aside: it gets no new work."""

    correlation_id: int
    node: str
    reason: str
    actor: str
    request_id: str
    request_digest: str


class ReleaseNode(Value, frozen=True, kw_only=True):
    """The operator gives a node that was set aside work again."""

    correlation_id: int
    node: str
    reason: str
    actor: str
    request_id: str
    request_digest: str


class FenceRun(Value, frozen=True, kw_only=True):
    """The operator vouches that no process of a run lives; `reason`: how they know."""

    correlation_id: int
    task: str
    reason: str
    actor: str
    request_id: str
    request_digest: str


class AcknowledgeCircuitBreaker(Value, frozen=True, kw_only=True):
    """The operator has looked: the silent nodes are dead indeed, what is held may move."""

    correlation_id: int
    reason: str
    actor: str
    request_id: str
    request_digest: str


OperatorRequest = (
    CreateNative
    | EvictRun
    | AdjustUsage
    | RemoveNode
    | QuarantineNode
    | ReleaseNode
    | FenceRun
    | AcknowledgeCircuitBreaker
    | SetLending
    | CreateReclaim
    | ReturnReclaim
)
"""What an operator orders."""


class ToFederation(Value, frozen=True, kw_only=True):
    """Outward: a message to the federation by this link; lost if it is no more."""

    session_id: int
    message: FromRegion


class ToNode(Value, frozen=True, kw_only=True):
    """Outward: a message to a node by this link; lost if it is no more."""

    node: str
    session_id: int
    message: FromRegionToAgent


class CloseFederationSession(Value, frozen=True, kw_only=True):
    """Outward: end this link to the federation, for what it says does not count; dial again."""

    session_id: int
    reason: str


class RejectNode(Value, frozen=True, kw_only=True):
    """Outward: end the link of a node whose supervisor is not the one that may still have this run."""

    node: str
    session_id: int
    run: str


class ReconnectNodes(Value, frozen=True, kw_only=True):
    """Outward: end the links of all nodes; they dial again."""

    reason: str


class UsagePending(Value, frozen=True, kw_only=True):
    """Outward: there is pending usage for the sequencer."""

    count: int


class Alarm(Value, frozen=True, kw_only=True):
    """Outward: something that a person must look at. `kind` is what metrics count it under."""

    kind: str
    message: str
    node: str = ""
