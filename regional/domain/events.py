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
from regional.domain.runs.relearned import Since
from regional.domain.runs.run import RegionRun


class FederationUp(Value, frozen=True, kw_only=True):
    """The link to a replica stands; `generation` and `shard_epoch` as in its hello."""

    link: int
    replica: str
    generation: int = 1
    shard_epoch: int = 0
    reminds: bool = False
    """Whether it sends a restored region the runs that this one lacks."""


class FederationDown(Value, frozen=True, kw_only=True):
    """The link to a replica broke."""

    link: int


class FederationSaid(Value, frozen=True, kw_only=True):
    """A message of the federation (not an assignment)."""

    link: int
    message: FromFederation


class PolicyHeard(Value, frozen=True, kw_only=True):
    """The federation says which residency policy holds; its digest was checked."""

    revision: int
    policy: Policy


class Assigned(Value, frozen=True, kw_only=True):
    """An assignment whose grant was verified: what was granted, cited by its digest."""

    link: int
    assignment: Assignment
    spec: TaskSpec
    budget_ms: int
    grant_sha256: str
    signed: SignedGrant | None = None


class AssignRefused(Value, frozen=True, kw_only=True):
    """An assignment whose grant does not hold."""

    link: int
    assignment: Assignment
    reason: str
    message: str


class RenewalSent(Value, frozen=True, kw_only=True):
    """The shell has sent a lease renewal: the lease counts from `sent_ns` (boot clock), read before
    it was sent, however long this event waits for its batch.
    """

    seq: int
    sent_ns: int


class LogBehind(Value, frozen=True, kw_only=True):
    """The witness knows more of our log than its `size` records here: the store is an old copy."""

    correlation_id: int
    size: int


class LogRead(Value, frozen=True, kw_only=True):
    """Our log is back; `since`: what it says of our runs, by their keys; `others`: of the rest."""

    correlation_id: int
    since: Mapping[str, Since]
    others: Mapping[str, Since] = field(default_factory=dict)


class NobodyToAsk(Value, frozen=True, kw_only=True):
    """The region is in no federation."""


class NodeUp(Value, frozen=True, kw_only=True):
    """An agent attached."""

    link: int
    hello: AgentHello


class NodeDown(Value, frozen=True, kw_only=True):
    """An agent's stream ended."""

    link: int
    node: str


class NodeSaid(Value, frozen=True, kw_only=True):
    """A message of an agent."""

    link: int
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


class Evict(Value, frozen=True, kw_only=True):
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


class Adjust(Value, frozen=True, kw_only=True):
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


Order = (
    CreateNative
    | Evict
    | Adjust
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

    link: int
    message: FromRegion


class ToNode(Value, frozen=True, kw_only=True):
    """Outward: a message to a node by this link; lost if it is no more."""

    node: str
    link: int
    message: FromRegionToAgent


class HangUp(Value, frozen=True, kw_only=True):
    """Outward: end this link to the federation, for what it says does not count; dial again."""

    link: int
    why: str


class TurnAway(Value, frozen=True, kw_only=True):
    """Outward: end the link of a node whose supervisor is not the one that may still have this run."""

    node: str
    link: int
    run: str


class AttachAnew(Value, frozen=True, kw_only=True):
    """Outward: end the links of all nodes; they dial again."""

    why: str


class UsagePending(Value, frozen=True, kw_only=True):
    """Outward: there is pending usage for the sequencer."""

    count: int


class Alarm(Value, frozen=True, kw_only=True):
    """Outward: something that a person must look at. `kind` is what metrics count it under."""

    kind: str
    message: str
    node: str = ""
