"""What happens to the federation: events in, outward effects out.

Events come from clients (with a `correlation_id` for the answer), from links, and from time.
Messages of regions are the values of `intertie.model.federation_session`, wrapped with the link
that they came by.
"""

from collections.abc import Mapping

from federation.domain.routing.what_if import NOTHING, WhatIf
from intertie.model.federation_session import (
    FederationHello,
    FromFederation,
    FromRegion,
    HighWater,
    LastSeenRun,
    RegionHello,
)
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.token import Epoch
from intertie.residency import Policy
from intertie.values import Value, field


class CreateTask(Value, frozen=True, kw_only=True):
    """A client submits. `ids` are fresh task ids, one per task of an array (one if it is none).

    `spec_sha256` names the shared spec of an array. `principal` is the opaque id of who acts, for
    usage; `actor` is the identity, for the task's own events.
    """

    correlation_id: int
    project: str
    ids: tuple[str, ...]
    spec: TaskSpec
    spec_sha256: str
    principal: str
    actor: str
    request_id: str
    request_digest: str
    fail_if_unmatched: bool = False
    relays: tuple[str, ...] = ()
    source: Task | None = None
    """The task that `spec.resume_from` names."""


class CancelTask(Value, frozen=True, kw_only=True):
    """A client asks that a task end."""

    correlation_id: int
    id: str
    project: str
    reason: str
    actor: str
    request_id: str
    request_digest: str
    etag: str = ""


class PolicyChanged(Value, frozen=True, kw_only=True):
    """Another version of the residency policy holds."""

    policy: Policy


class PlanTask(Value, frozen=True, kw_only=True):
    """A client asks what would happen to a spec, as things are or as they might be."""

    correlation_id: int
    spec: TaskSpec
    project: str = ""
    what_if: WhatIf = NOTHING


class RetainBlob(Value, frozen=True, kw_only=True):
    """A project has shown that it has a blob, or asked for its own again: keep it for a while."""

    correlation_id: int
    project: str
    sha256: str
    size: int


class PurgeBlob(Value, frozen=True, kw_only=True):
    """Nobody asked for these rows of a blob for long; answered with whether they are gone.

    They stay while a live task needs the blob.
    """

    correlation_id: int
    sha256: str
    projects: tuple[str, ...]


class AdoptBlobs(Value, frozen=True, kw_only=True):
    """Once for a store that was made before who uploaded what was kept.

    The projects of live tasks count as having uploaded what these need.
    """

    correlation_id: int


class SessionOpened(Value, frozen=True, kw_only=True):
    """A region attaches; the stream waits for the answer. `session` tells it from earlier ones.

    `welcome` is sent first if the region is admitted.
    """

    correlation_id: int
    session: int
    hello: RegionHello
    welcome: FederationHello


class SessionClosed(Value, frozen=True, kw_only=True):
    """A region's stream ended."""

    session: int
    region: str


class MessageReceived(Value, frozen=True, kw_only=True):
    """A message of a region."""

    session: int
    region: str
    message: FromRegion


class EtcdObserved(Value, frozen=True, kw_only=True):
    """Whether etcd responds, whether our session exists, and the newest mark stored there."""

    is_reachable: bool = True
    has_session: bool = True
    mark: HighWater | None = None


class Send(Value, frozen=True, kw_only=True):
    """Outward: a message to a region, by the link that stood when it was decided, and by no other.

    The core fills `session` in: 0 = the region had none, and the message is lost. What is lost is
    repaired by digests.
    """

    region: str
    message: FromFederation
    session: int = 0


class SendAssignment(Value, frozen=True, kw_only=True):
    """Outward: send the newest run of a task to its region, with its signed grant.

    Encoding the spec and signing `grant` (its canonical bytes) are the shell's. `places`,
    `deadline_ms` and `last_heard` as in `Assignment`, `session` as in `Send`.
    """

    task: Task
    grant: bytes
    offer: str
    local_retries: int
    shard_epoch: int
    places: Mapping[str, str] = field(default_factory=dict)
    deadline_ms: int = 0
    last_heard: LastSeenRun | None = None
    session: int = 0


class ReadGrant(Value, frozen=True, kw_only=True):
    """Outward: read a stored grant; `GrantRead` is the answer. Lost if the store is away."""

    task: str
    epoch: Epoch
    shard: int
    sha256: str


class GrantRead(Value, frozen=True, kw_only=True):
    """The stored grant of a run, byte for byte as it was first sent."""

    task: str
    epoch: Epoch
    grant: bytes
