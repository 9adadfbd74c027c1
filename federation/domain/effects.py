"""The effects that the core returns, and the buffer in which components collect them.

The runtime commits durable effects first, and only then dispatches replies and external effects.
"""

from collections.abc import Callable, Mapping

from intertie.base.interfaces import Now
from intertie.base.values import Value, changed, field
from intertie.errors import IntertieError
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.names import shard_of_id
from intertie.model.queueing import QueueInfo
from intertie.model.run_record import GIT_COMMIT_ANNOTATION
from intertie.model.states import Outcome, Party
from intertie.model.task import FIRST_EPOCH, CheckpointRef, Run, Task
from intertie.model.token import Epoch, Token
from serverlib.model.federation_session import Assignment, FromFederation, HighWater, LastSeenRun
from serverlib.model.run_variables import run_variables
from serverlib.runtime.effects import CheckOwnership, Durable, Erase, Fail, Reply, Write

GLOBAL_SHARD = 0
"""The shard of all rows that belong to no task. A new leader acquires it first."""


class Send(Value, frozen=True, kw_only=True):
    """Send a message on the session that the region had at the time of the decision.

    The message is dropped if that session has ended or `session` is 0. Inventory reconciliation
    repairs the loss.
    """

    region: str
    message: FromFederation
    session: int = 0


class SendAssignment(Value, frozen=True, kw_only=True):
    """Send the current run of a task to its region.

    The adapter encodes the spec and signs `grant`, which holds canonical bytes. See `Assignment`
    for `payer`, `places`, `deadline_ms`, `last_seen` and `preparation`, and `Send` for `session`.
    """

    task: Task
    grant: bytes
    offer: str
    local_retries: int
    max_share: int = 0
    shard_epoch: int
    places: Mapping[str, str] = field(default_factory=dict)
    deadline_ms: int = 0
    last_seen: LastSeenRun | None = None
    image_digests: Mapping[int, str] = field(default_factory=dict)
    pins: tuple[str, ...] = ()
    queue: QueueInfo = QueueInfo()
    payer: str = ""
    names_user: bool = False
    has_other_copy: bool = False
    preparation: int = 0
    session: int = 0

    def to_assignment(self, spec: bytes) -> Assignment:
        """Build the assignment for the region, given the canonical bytes of the task's spec."""
        task, run = self.task, self.task.run
        assert run is not None, "an assigned task has a run"
        assert task.spec is not None, "a live task holds its spec"
        # Nodes that earlier runs in this region excluded (docs/internals/guarantees.md, I10).
        excluded = {node for r in task.runs if r.region == run.region for node in r.excluded}
        lineage = task.lineage
        return Assignment(
            task=str(task.name),
            epoch=run.token.epoch,
            shard=shard_of_id(task.id),
            shard_epoch=self.shard_epoch,
            offer=self.offer,
            variant=run.variant,
            local_retries=self.local_retries,
            max_share=self.max_share,
            index=task.index,
            spec=spec,
            principal=task.principal,
            user=task.user if self.names_user else "",
            submit_user=task.user if task.spec.allow_submit else "",
            cache_scope=f"/{lineage.root}/{','.join(lineage.writers)}" if lineage else "",
            payer=self.payer or task.project,
            excluded=tuple(sorted(excluded)),
            checkpoint=_checkpoint_to_restore(task),
            checkpoint_origin=task.checkpoint_origin if task.checkpoint else None,
            has_other_copy=self.has_other_copy,
            follows_reclaim=_follows_reclaim(task),
            uncounted_runs=sum(map(_is_uncounted, task.runs[:-1])),
            inputs_revision=max((each.results_revision for each in task.producers), default=0),
            git_commit=task.spec.annotations.get(GIT_COMMIT_ANNOTATION, ""),
            variables=run_variables(task),
            fenced_runs=tuple(each.n for each in task.runs if each.may_be_alive),
            places=self.places,
            relays=task.relays,
            deadline_ms=self.deadline_ms,
            last_seen=self.last_seen,
            image_digests=self.image_digests,
            pins=self.pins,
            queue=self.queue,
            preparation=self.preparation,
            at_home=run.at_home,
            default_on_disconnect=run.default_on_disconnect,
            reclaimable=run.reclaimable,
        )


def _checkpoint_to_restore(task: Task) -> CheckpointRef | None:
    """Present a checkpoint from before a change of code as inherited, as `resume_from` does.

    A snapshot includes the uploaded files, and a node prefers a new upload only to inherited ones.
    """
    ref = task.checkpoint
    if ref is None or ref.token.epoch.n > task.code_changed_run:
        return ref
    return changed(ref, token=Token(FIRST_EPOCH, 0))


def _follows_reclaim(task: Task) -> bool:
    """Return whether an owner ended the last run that had a node, after that node staged it."""
    last = next((run for run in reversed(task.runs[:-1]) if run.placements), None)
    return last is not None and _was_taken_back(last)


def _was_taken_back(run: Run) -> bool:
    return run.cause is Party.OWNER and bool(run.started_ms or run.staging_ms)


def _is_uncounted(run: Run) -> bool:
    """Return whether a run leaves its task's allowances for staging and credits unused."""
    if run.placements:
        return _was_taken_back(run)
    return run.outcome in (Outcome.REJECTED, Outcome.EVICTED)


class ReadGrant(Value, frozen=True, kw_only=True):
    """Read a stored grant and post `GrantRead`. Dropped if the store is unavailable."""

    task: str
    epoch: Epoch
    shard: int
    sha256: str


class ReadCatalog(Value, frozen=True, kw_only=True):
    """Read a page of final tasks with their entries, and post `CatalogRead`.

    Attributes:
        kind: The kind of the rows that list the tasks.
        scope: Their scope.
        after: The `next_after` of the previous page.
        before: If set, only rows with a smaller sort key are read.
        task: The ID of one more task to read.
        with_total: Whether to count the rows of the scope.
    """

    id: int = 0
    kind: str
    scope: str
    after: str = ""
    before: str = ""
    limit: int = 0
    task: str = ""
    with_total: bool = False


class CloseSession(Value, frozen=True, gc=True, kw_only=True):
    """Close the session of a region with an error."""

    region: str
    error: IntertieError


class FederationAlarm(Value, frozen=True, kw_only=True, gc=True):
    """Report a problem that needs an operator. `kind` is the label of the alarm metric."""

    kind: str
    message: str
    region: str = ""
    cause: Exception | None = None


class PublishMark(Value, frozen=True, kw_only=True):
    """Save the store's high-water mark outside the store, so that a restore can be detected."""

    mark: HighWater


ExternalEffect = (
    Send
    | SendAssignment
    | ReadGrant
    | ReadCatalog
    | CloseSession
    | FederationAlarm
    | PublishMark
    | CircuitBreakerChanged
)
Effect = Durable | Reply | Fail | ExternalEffect


class EffectBuffer:
    """Collects the effects of the current event, and holds the time of that event.

    Args:
        now: The start time.
        session_of: Returns the current session number of a region, or 0.
        is_shared: Whether another replica can take over the store while this one is running.
    """

    def __init__(self, now: Now, session_of: Callable[[str], int], *, is_shared: bool) -> None:
        self.now = now
        self.is_shared = is_shared
        self.writes = 0
        """The number of rows written since the start."""
        self._session_of = session_of
        self._effects: list[Effect] = []

    def begin(self, now: Now) -> list[Effect]:
        """Start a new event, and return the list that will receive its effects."""
        self.now, self._effects = now, []
        return self._effects

    def emit(self, effect: Effect) -> None:
        """Add an effect."""
        self._effects.append(effect)

    def reply(self, correlation_id: int, value: object) -> None:
        """Answer a request."""
        self._effects.append(Reply(correlation_id, value))

    def fail(self, correlation_id: int, error: IntertieError) -> None:
        """Answer a request with an error."""
        self._effects.append(Fail(correlation_id, error))

    def send(self, region: str, message: FromFederation) -> None:
        """Send a message on the region's current session."""
        self._effects.append(Send(region=region, message=message, session=self._session_of(region)))

    def write_global(self, kind: str, key: str, value: object) -> None:
        """Store a row that belongs to no task."""
        self.writes += 1
        self._effects.append(Write(GLOBAL_SHARD, kind, key, value))

    def erase_global(self, kind: str, key: str) -> None:
        """Delete a row that belongs to no task."""
        self._effects.append(Erase(GLOBAL_SHARD, kind, key))

    def write_with_task(
        self, task_id: str, kind: str, key: str, value: object, scope: str = "", order: str = ""
    ) -> None:
        """Store a row in the shard of a task. Lists select by `scope` and sort by `order`."""
        self.writes += 1
        self._effects.append(Write(shard_of_id(task_id), kind, key, value, scope, order))

    def erase_with_task(self, task_id: str, kind: str, key: str) -> None:
        """Delete a row from the shard of a task."""
        self._effects.append(Erase(shard_of_id(task_id), kind, key))

    def require_leadership(self) -> None:
        """Dispatch the effects of this event only if the store confirms that we are the leader."""
        if self.is_shared:
            self._effects.append(CheckOwnership(GLOBAL_SHARD))
