"""The leader election state machine."""

from collections.abc import Iterator
from itertools import pairwise

from federation.domain.election import (
    BACKOFF_RESET_MS,
    MAX_BACKOFF_MS,
    MIN_BACKOFF_MS,
    POLL_INTERVAL_MS,
    Campaign,
    Deposed,
    Election,
    EtcdUnreachable,
    Event,
    KeyRead,
    Lost,
    ReadKey,
    Ready,
    Serve,
    StandBy,
    Step,
    StoreUnavailable,
    Won,
)


def steps(election: Election, *events: Event) -> list[Step]:
    return [election.handle(event) for event in events]


def test_replica_wins_free_key_and_serves() -> None:
    election = Election("r1:1")
    assert steps(election, Ready(), KeyRead(""), Won()) == [ReadKey(0), Campaign(), Serve()]
    assert election.leader == "", "a leader does not forward to itself"


def test_loser_learns_leader_address() -> None:
    election = Election("r1:1")
    assert steps(election, Ready(), KeyRead(""), Lost("r2:1"))[-1] == ReadKey(POLL_INTERVAL_MS)
    assert election.leader == "r2:1"


def test_etcd_outage_keeps_last_leader() -> None:
    election = Election("r1:1")
    assert (
        steps(election, Ready(), KeyRead("r2:1"), EtcdUnreachable())[1:]
        == [ReadKey(POLL_INTERVAL_MS)] * 2
    )
    assert election.leader == "r2:1", "calls still go to the last known leader"


def test_replica_takes_over_its_own_stale_key() -> None:
    election = Election("r1:1")
    assert steps(election, Ready(), KeyRead("r1:1"))[-1] == Campaign()
    assert election.handle(Lost("r1:1")) == ReadKey(POLL_INTERVAL_MS), "not at once again"


def test_former_leader_waits_before_campaigning() -> None:
    election = Election("r1:1")
    steps(election, Ready(), KeyRead(""), Won())
    assert steps(election, StoreUnavailable(), Ready()) == [StandBy(), ReadKey(MIN_BACKOFF_MS)]
    assert election.leader == ""


def takeovers(end_ms: int) -> Iterator[int]:
    """Yield the times of takeovers between two replicas that always see a free key."""
    elections = {address: Election(address) for address in ("r1:1", "r2:1")}
    events: dict[str, Event] = dict.fromkeys(elections, Ready())
    due_ms = {"r1:1": 0, "r2:1": 1}
    leader, since_ms = "", 0
    while (now_ms := min(due_ms.values())) < end_ms:
        who = min(due_ms, key=due_ms.__getitem__)
        match elections[who].handle(events[who]):
            case ReadKey(after_ms=after_ms):
                events[who], due_ms[who] = KeyRead(""), now_ms + after_ms
            case Campaign():
                events[who] = Won()
            case Serve():
                if leader:
                    events[leader], due_ms[leader] = Deposed(now_ms - since_ms), now_ms
                leader, since_ms, due_ms[who] = who, now_ms, end_ms
                yield now_ms
            case StandBy():
                events[who] = Ready()


def test_competing_replicas_back_off() -> None:
    times_ms = list(takeovers(3_600_000))
    turns_ms = [later - earlier for earlier, later in pairwise(times_ms)]
    assert max(turns_ms[:4]) < 5 * MIN_BACKOFF_MS, "the first takeovers are fast"
    settled_ms = turns_ms[12:]
    assert min(settled_ms) >= MAX_BACKOFF_MS / 2
    assert max(settled_ms) <= MIN_BACKOFF_MS + MAX_BACKOFF_MS + POLL_INTERVAL_MS, (
        "the other may have died"
    )
    assert len(set(settled_ms)) > len(settled_ms) / 4, "they would stay in step"


def test_replica_in_backoff_tracks_leader() -> None:
    election = Election("r1:1")
    steps(election, Ready(), KeyRead(""), Won(), Deposed(MIN_BACKOFF_MS))
    assert (
        steps(election, Ready(), KeyRead(""), KeyRead("r2:1"))[1:]
        == [ReadKey(POLL_INTERVAL_MS)] * 2
    )
    assert election.leader == "r2:1"


def test_long_leadership_resets_backoff() -> None:
    election = Election("r1:1")
    steps(election, Ready(), KeyRead(""), Won())
    assert steps(election, Deposed(BACKOFF_RESET_MS), Ready(), KeyRead(""))[1:] == [
        ReadKey(MIN_BACKOFF_MS),
        Campaign(),
    ]
