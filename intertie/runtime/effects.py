"""What a domain asks for: durable effects, replies, and anything else that goes outward.

A domain's `handle` returns a list of effects. The drive makes the durable ones one commit and
releases the others, in order, only after that commit is durable (invariant I13: commit before send
or ack).
"""

from intertie.errors import IntertieError
from intertie.values import Value


class Write(Value, frozen=True):
    """The new state of an entity. `scope` and `ord` are what lists are read by (see
    `ports.Put`).
    """

    shard: int
    kind: str
    key: str
    value: object
    scope: str = ""
    ord: str = ""


class Erase(Value, frozen=True):
    """Remove an entity."""

    shard: int
    kind: str
    key: str


class Record(Value, frozen=True):
    """One entry of the shard's change log, under the next dense number."""

    shard: int
    key: str
    scope: str
    value: object


class Reserve(Value, frozen=True):
    """Make a unique name durable together with its effect (a request_id with what it created)."""

    shard: int
    space: str
    name: str
    digest: str
    result: str


class CheckOwnership(Value, frozen=True):
    """Nothing changes, but what leaves with this batch leaves only if the shard is still ours.

    For promises that rest on owning a shard alone, such as a lease: without it, whoever lost the
    shard and does not know it yet could go on making them.
    """

    shard: int


class Reply(Value, frozen=True):
    """Answer the caller that waits under `correlation_id`."""

    correlation_id: int
    value: object


class Fail(Value, frozen=True, gc=True):
    """Answer the caller that waits under `correlation_id` with an error."""

    correlation_id: int
    error: IntertieError


class Replayed(Value, frozen=True):
    """The reply to a request whose request_id is taken by the same payload: what it made then."""

    result: str


class Request(Value, frozen=True):
    """The request_id of an event: a unique name, the payload's digest, and who waits."""

    space: str
    name: str
    digest: str
    correlation_id: int


class Tick(Value, frozen=True):
    """Time has passed: timers are due. Sent when the core's `deadline` is reached."""


Durable = Write | Erase | Record | Reserve | CheckOwnership
Effect = object
"""A durable effect, `Reply`, `Fail`, or any outward value that the service's shell knows."""
