"""Conversion of commit logs from real processes into a history."""

from collections.abc import Sequence
from pathlib import Path

from serverlib.model.store import Event, Put, ShardCommit
from tests.support.clock import FakeClock
from tests.support.commit_log.commits import CommitLogWriter
from tests.support.commit_log.history import Decoders, in_order, process_events, read_commits
from tests.support.process_log import Lifetime

BODIES = Decoders({"task": bytes.decode}, bytes.decode)


def commit(seq: int, epoch: int = 1) -> Sequence[ShardCommit]:
    body = f"v{seq}".encode()
    return [ShardCommit(0, epoch, seq, (Put("task", "t", body),), (Event("t", "demo", body),))]


def events(directory: Path) -> list[object]:
    return [
        event
        for _, committed in read_commits(directory, lambda _: BODIES)
        for event in committed.events
    ]


def test_unacknowledged_commit_counts_if_the_next_leader_found_its_events(
    tmp_path: Path,
) -> None:
    clock = FakeClock()
    first = CommitLogWriter(tmp_path / "federation@r1-10", clock)
    first.log_acquired((0, 1, 0))
    first.log_committed(first.log_attempt(commit(1)))
    first.log_attempt(commit(2))  # Killed before the response arrived.
    clock.advance(1)
    second = CommitLogWriter(tmp_path / "federation@r2-11", clock)
    second.log_acquired((0, 2, 2))
    second.log_attempt(commit(3, epoch=2))  # Killed before the commit was applied.
    clock.advance(1)
    CommitLogWriter(tmp_path / "federation@r3-12", clock).log_acquired((0, 3, 2))
    assert events(tmp_path) == ["v1", "v2"]


def test_commit_of_a_paused_leader_is_ordered_before_the_next_leader(
    tmp_path: Path,
) -> None:
    clock = FakeClock()
    paused = CommitLogWriter(tmp_path / "federation@r1-10", clock)
    paused.log_acquired((0, 1, 0))
    number = paused.log_attempt(commit(1))
    clock.advance(1)
    owner = CommitLogWriter(tmp_path / "federation@r2-11", clock)
    owner.log_acquired((0, 2, 1))
    owner.log_committed(owner.log_attempt(commit(2, epoch=2)))
    clock.advance(1)
    paused.log_committed(number)
    assert events(tmp_path) == ["v1", "v2"]


def test_node_and_token_are_parsed_from_the_work_directory() -> None:
    id_ = "3f-01a2a7fe-05c7-733a-9335-5129b3a7cf54"
    lifetime = Lifetime(f"projects/demo/tasks/{id_}", 7, 1.5, 2.5, f"/dev/n1/runs/{id_}-1-2.3/work")
    start, end = process_events(lifetime, {"n1": "eu"}, cpu=100, memory=1)
    assert (start.region, start.node, str(start.token)) == ("eu", "n1", "1-2.3")
    ordered = in_order([(2_500_000_000, end), (1_500_000_000, start)])
    assert [(entry.at_ms, getattr(entry, "kind", "")) for entry in ordered] == [
        (0, "start"),
        (1_000, "end"),
    ]
