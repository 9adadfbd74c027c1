"""A run as its region keeps it, and how it moves: pure functions from a run to the changed run.

One row per rank of a run, guest or native; most runs have one. A rank is what a node holds, what is
metered and what ends; `gangs` is all that ties the ranks of a run. A placement is one try of the
run on its nodes; its token is the run's with a sub-epoch that grows by one each time, so that a
node that was given up cannot act any longer.
"""

from collections.abc import Iterator, Mapping

from intertie.metering.intervals import split_run_time
from intertie.model.agent_session import CheckpointOffer
from intertie.model.failure import Attestation, Failure
from intertie.model.names import order_of_id
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, check_run
from intertie.model.task import CheckpointRef, StoredFile, Wait
from intertie.model.token import Epoch, Token
from intertie.ports import Now
from intertie.values import Value, changed, field

MS = 1_000_000


class StopRequest(Value, frozen=True, kw_only=True):
    """Why a run is being stopped, and what its end will count as.

    `notice_ms`: how long it has to save its work; -1 = as long as the region gives by itself.
    `caused_by_rank`: the rank whose end ends this one, -1 = none; `requeue`: that rank starts
    elsewhere, and this one with it.
    """

    outcome: Outcome
    reason: str
    cause: str
    notice_ms: int = -1
    caused_by_rank: int = -1
    requeue: bool = False
    failure_class: FailureClass | None = None


class RegionRun(Value, frozen=True, kw_only=True):
    """Instants in UTC ms (0 = not yet), durations in ms by the boot clock of the node.

    `life` is the boot and the life of the node's supervisor under which it was placed: under
    another one no process of the placement can live. `placed_ms` of run time belong to the present
    placement and count from its start; `done_ms` to earlier placements. `kept_ms` is how far into
    the present placement the last committed checkpoint reaches. `billed` counts each billable meter
    over all placements: it never passes `usage.limits`. `metered_until_ms` is where the last
    metered interval ended, of the run or of what was on its node before: the next one begins no
    earlier, whatever the clock of its node. `budget_ms` is the run time that a budget has paid for,
    0 if no budget limits the run. `staging_ms` is the unbilled time between the present placement
    and the start of its process. `machine` is the one that its node was when it was placed, empty
    if that is not known. `placed_at` is `placement_ms` by the boot clock of the region, see
    `placement_age_ms`. `places`: where its data come from, as the assignment said; `until_ms`: when
    its deadline passes, by this region's clock, 0 = never. `usage_lost`: of an earlier placement
    not all usage has come. `unkillable`: its node has said that it could not kill the present
    placement in time. `failures` are those of its placements, oldest first; `attestation`: who
    vouched for the death of one, if somebody did. `wait`: what it waits for while its node is
    unreachable, or a gang for its nodes. `rank` counts from 0; all ranks of a run stand in equal
    rows but for what their nodes have said. `master` is host:port at which they meet.
    `caused_by_rank`: the rank whose end ended this one, -1 = none. `may_skip`: the store was
    restored; samples before the next may be acknowledged and gone. `in_doubt`: it may be on a node
    of which nobody knows (`failures.doubts`); `is_end_logged`: not so, for the log had its end.
    `spent_sub`: forgotten placements may have had sub-epochs up to it.
    """

    task: str
    project: str
    token: Token
    native: bool
    spec: TaskSpec
    resources: ResourceRequest
    variant: int = -1
    index: int = 0
    principal: str = ""
    payer: str = ""
    grant_sha256: str = ""
    budget_ms: int = 0
    staging_ms: int = 0
    billed: Mapping[str, int] = field(default_factory=dict)
    shard: int = 0
    shard_epoch: int = 0
    request_id: str = ""
    state: RunState = RunState.QUEUED
    outcome: Outcome | None = None
    node: str = ""
    life: str = ""
    machine: str = ""
    devices: tuple[int, ...] = ()
    placements: int = 0
    local_retries: int = 0
    excluded: tuple[str, ...] = ()
    stop: StopRequest | None = None
    queued_ms: int = 0
    placement_ms: int = 0
    placed_at: str = ""
    started_ms: int = 0
    first_started_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    failure_class: FailureClass | None = None
    cause: str = ""
    message: str = ""
    checkpoint: CheckpointRef | None = None
    offer: CheckpointOffer | None = None
    """The newest snapshot of this rank; `offer_pending` while it waits for the other ranks'."""
    offer_pending: bool = False
    resumed_step: int = 0
    placed_ms: int = 0
    done_ms: int = 0
    kept_ms: int = 0
    lost_ms: int = 0
    reclaimed_ms: int = 0
    intervals: int = 0
    metered_until_ms: int = 0
    usage_complete: bool = False
    usage_lost: bool = False
    outputs: tuple[StoredFile, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    unkillable: bool = False
    places: Mapping[str, str] = field(default_factory=dict)
    relays: tuple[str, ...] = ()
    until_ms: int = 0
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    revision: int = 0
    rank: int = 0
    master: str = ""
    follows: int = -1
    may_skip: bool = False
    in_doubt: bool = False
    is_end_logged: bool = False
    spent_sub: int = 0

    @property
    def placement_id(self) -> str:
        """Names the present placement on its node."""
        return f"{self.task}@{self.token}"

    @property
    def key(self) -> str:
        """The row's key: one row per (task, epoch, rank)."""
        return key_of(self.task, self.token.epoch, self.rank)

    @property
    def ord(self) -> str:
        """What lists of runs go by: when the task was made, then which run of it, then the rank."""
        epoch, rank = self.token.epoch, f".{self.rank:04d}" if self.rank else ""
        made = order_of_id(self.task.rpartition("/")[2])
        return f"{made}.{epoch.generation:06d}-{epoch.n:06d}{rank}"

    @property
    def is_move(self) -> bool:
        """Whether the run stops itself when its lease is over."""
        return not self.native and self.spec.tolerance.on_disconnect is OnDisconnect.MOVE

    @property
    def is_live(self) -> bool:
        """Whether it has not ended."""
        return self.state is not RunState.ENDED

    @property
    def has_started(self) -> bool:
        """Whether its node has said anything that shows that the present placement ran."""
        return bool(self.started_ms or self.intervals)

    @property
    def is_replayed(self) -> bool:
        """Whether the present placement was made before a restore, and learned of after it."""
        return bool(self.node) and self.usage_lost and not self.placed_at

    @property
    def priority(self) -> int:
        """Order in the queue: native, guaranteed, normal, opportunistic."""
        if self.native:
            return 0
        return 1 + list(Priority).index(self.spec.priority)

    @property
    def run_ms(self) -> int:
        """Run time over all placements."""
        return self.done_ms + self.placed_ms


def placement_age_ms(run: RegionRun, now: Now) -> int:
    """How long ago the present placement began, whatever was done to our wall clock since.

    Only after another boot of the region's host nothing else than the wall clock can say.
    """
    assert run.placements, "it was placed"
    boot, _, placed_ns = run.placed_at.partition("/")
    if placed_ns and boot == _boot(now):
        return (now.boot_ns - int(placed_ns)) // MS
    return max(0, now.utc_ms - run.placement_ms)


def _boot(now: Now) -> str:
    """Enough of a boot id to tell two boots of one host apart."""
    return now.boot_id[:8]


def key_of(task: str, epoch: Epoch, rank: int = 0) -> str:
    """The key of the row of a rank."""
    return f"{task}@{epoch}#{rank}" if rank else f"{task}@{epoch}"


def ranks_of(run: RegionRun) -> Iterator[RegionRun]:
    """The rows that a new run begins with; what its grant allows is for all of them alike."""
    nodes = run.resources.nodes
    assert run.state is RunState.QUEUED, "all ranks begin to wait at once"
    assert nodes > 0 == run.rank, "a gang is made of its first rank"
    for rank in range(nodes):
        yield changed(run, rank=rank) if nodes > 1 else run


def moved(run: RegionRun, state: RunState, **changes: object) -> RegionRun:
    """The run in another (or the same) state, with a new revision."""
    check_run(run.state, state)
    assert run.is_live, "an ended run never changes"
    assert (state is RunState.ENDED) == ("outcome" in changes), "an end, and only an end, has one"
    return changed(run, state=state, revision=run.revision + 1, **changes)


def placed(
    run: RegionRun,
    node: str,
    life: str,
    devices: tuple[int, ...],
    now: Now,
    *,
    machine: str,
    metered_ms: int,
    master: str = "",
) -> RegionRun:
    """The run on a node, under the next token.

    `metered_ms` is until when the node has been metered for runs that have left it; `master` is
    where it meets its other ranks.
    """
    assert run.state is RunState.QUEUED, "only what waits is placed"
    assert node not in run.excluded, "an excluded node is never chosen again (I10)"
    assert len(devices) == run.resources.devices, "devices are given whole, all or none"
    assert run.stop is None, "what is being stopped is not placed"
    return moved(
        run,
        RunState.STAGING,
        token=Token(run.token.epoch, max(run.token.sub, run.spent_sub)).next(),
        node=node,
        life=life,
        machine=machine,
        devices=devices,
        master=master,
        placements=run.placements + 1,
        placement_ms=now.utc_ms,
        placed_at=f"{_boot(now)}/{now.boot_ns}",
        placed_ms=0,
        kept_ms=0,
        offer=None,
        offer_pending=False,
        resumed_step=0,
        intervals=0,
        staging_ms=0,
        metered_until_ms=max(run.metered_until_ms, metered_ms),
        usage_complete=False,
        unkillable=False,
        cause="",
        message="",
        wait=None,
    )


def requeued(run: RegionRun, message: str, *, cause: str, exclude: bool) -> RegionRun:
    """The run back in the queue after its node was lost or failed it; what it did since is lost."""
    assert run.node, "what waits already is not queued again"
    assert run.local_retries > 0, "the federation gave no further try"
    assert run.stop is None or run.stop.requeue, "what is being stopped starts nowhere else"
    excluded = tuple(sorted({*run.excluded, run.node})) if exclude else run.excluded
    return moved(
        run,
        RunState.QUEUED,
        node="",
        life="",
        machine="",
        devices=(),
        excluded=excluded,
        local_retries=run.local_retries - 1,
        started_ms=0,
        first_started_ms=run.first_started_ms or run.started_ms,
        done_ms=run.run_ms,
        placed_ms=0,
        kept_ms=0,
        unkillable=False,
        stop=None,
        wait=None,
        usage_lost=run.usage_lost or (run.has_started and not run.usage_complete),
        lost_ms=run.lost_ms + max(0, run.placed_ms - run.kept_ms),
        exit_code=None,
        signal=0,
        cause=cause,
        message=message,
    )


def ended(
    run: RegionRun,
    outcome: Outcome,
    now_ms: int,
    *,
    cause: str,
    message: str = "",
    failure_class: FailureClass | None = None,
    exclude: bool = False,
    follows: int = -1,
) -> RegionRun:
    """The run at its end, with its time told apart by the rule of metering.md.

    `exclude`: the node failed it and is not to be tried again, by whoever tries the task again.
    `caused_by_rank`: the rank whose end ended this one.
    """
    after_checkpoint_ms = max(0, run.placed_ms - run.kept_ms)
    time = split_run_time(run.placed_ms, after_checkpoint_ms, outcome, cause)
    lost_ms = run.lost_ms + time.lost_ms
    reclaimed_ms = run.reclaimed_ms + time.reclaimed_ms
    assert reclaimed_ms <= lost_ms <= run.run_ms, "lost is a part of run time, reclaimed of lost"
    return moved(
        run,
        RunState.ENDED,
        outcome=outcome,
        ended_ms=now_ms,
        cause=cause,
        message=message,
        failure_class=failure_class,
        excluded=tuple(sorted({*run.excluded, run.node})) if exclude else run.excluded,
        lost_ms=lost_ms,
        reclaimed_ms=reclaimed_ms,
        stop=None,
        wait=None,
        follows=follows,
    )
