"""Many leases that end at once freeze reassignments, and what ends the freeze."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.failure.guard import MS, Guard, is_mass

LEASE_MS = 20_000
S = 1_000 * MS


def _guard() -> Guard:
    return Guard(lease_ms=LEASE_MS, heartbeat_ms=2_000)


def _silent(count: int, over_s: int = 20) -> dict[str, int]:
    return {f"m{n}": over_s * S for n in range(count)}


def _frozen(count: int = 5) -> Guard:
    guard = _guard()
    guard.look(_silent(count), 10, 10 * S)
    assert guard.frozen is not None
    return guard


@pytest.mark.parametrize(
    ("silent", "members", "mass"),
    [(2, 2, False), (3, 3, True), (3, 7, True), (3, 8, False), (4, 10, True), (39, 100, False)],
)
def test_three_or_two_fifths_are_a_mass(silent: int, members: int, mass: bool) -> None:
    assert is_mass(silent, members) is mass


def test_a_few_silent_members_move() -> None:
    guard = _guard()
    guard.look(_silent(3), 10, 21 * S)
    assert guard.may_move(21 * S)


def test_a_mass_freezes_before_the_first_lease_is_over() -> None:
    guard = _guard()
    guard.look(_silent(4), 10, 5 * S)
    assert guard.frozen is not None
    assert guard.frozen.reason == "4 of 10 fell silent within one lease"
    assert not guard.may_move(21 * S)


def test_who_fell_silent_long_ago_is_no_part_of_a_mass() -> None:
    guard = _guard()
    guard.look(_silent(2) | {f"old{n}": 1 for n in range(5)}, 12, 100 * S)
    assert guard.frozen is None


def test_half_back_ends_the_freeze_and_the_rest_do_not_freeze_again() -> None:
    guard = _frozen(10)
    guard.look(_silent(6), 10, 22 * S)
    assert guard.frozen is not None
    guard.look(_silent(5), 10, 23 * S)
    assert guard.frozen is None
    guard.look(_silent(5), 10, 24 * S)
    assert guard.may_move(24 * S)


def test_who_came_back_may_be_part_of_a_mass_again() -> None:
    guard = _frozen(10)
    guard.look({}, 10, 22 * S)
    guard.look(_silent(10, 45), 10, 30 * S)
    assert guard.frozen is not None


def test_an_operator_ends_the_freeze() -> None:
    guard = _frozen()
    assert guard.acknowledge()
    guard.look(_silent(5), 10, 22 * S)
    assert guard.may_move(22 * S)
    assert not guard.acknowledge()


def test_after_two_leases_one_hundredth_a_second_moves() -> None:
    guard = _frozen()
    began = 10 * S
    guard.holds(200, began + 39 * S)
    assert not guard.may_move(began + 39 * S)
    guard.holds(200, began + 40 * S)
    assert not guard.may_move(began + 40 * S)
    moved = sum(guard.may_move(began + 43 * S) for _ in range(200))
    assert moved == 6
    assert sum(guard.may_move(began + 140 * S) for _ in range(300)) == 194


def test_it_ends_when_nothing_is_held_any_longer() -> None:
    guard = _frozen()
    guard.holds(1, 50 * S)
    assert guard.may_move(150 * S)
    guard.holds(0, 150 * S)
    assert guard.frozen is None


def test_a_pause_of_our_own_holds_everything_for_two_heartbeats() -> None:
    guard = _guard()
    guard.woke(10 * S, 15 * S)
    guard.look(_silent(1), 10, 15 * S)
    assert guard.frozen is not None
    assert "stood still for 5.0 s" in guard.frozen.reason
    assert not guard.may_move(15 * S)
    guard.look(_silent(1), 10, 19 * S)
    assert guard.may_move(19 * S)


def test_a_mass_after_a_pause_stays_frozen() -> None:
    guard = _guard()
    guard.woke(10 * S, 15 * S)
    guard.look(_silent(9), 10, 15 * S)
    guard.look(_silent(9), 10, 20 * S)
    assert guard.frozen is not None
    assert "9 of 10" in guard.frozen.reason


def test_to_be_on_time_is_no_fault() -> None:
    guard = _guard()
    guard.woke(10 * S, 11 * S)
    guard.woke(None, 99 * S)
    guard.look(_silent(1), 10, 11 * S)
    assert guard.frozen is None


@given(st.lists(st.tuples(st.integers(1, 20), st.integers(0, 12)), max_size=40))
def test_a_freeze_always_ends(history: list[tuple[int, int]]) -> None:
    guard, now = _guard(), S
    for step_s, silent in history:
        now += step_s * S
        lease_over = {f"m{n}": now + 5 * S for n in range(silent)}
        guard.look(lease_over, 12, now)
        guard.holds(silent, now)
        assert guard.frozen is None or guard.frozen.silent
    left, last = 12, {f"m{n}": now for n in range(12)}
    for _ in range(40 + 101):
        now += S
        guard.look(last, 12, now)
        guard.holds(left, now)
        while left and guard.may_move(now):
            left -= 1
    assert not left
