"""The system clock and the ID generator."""

import subprocess
import sys
import time
import uuid

from intertie.base.clock import SystemClock, SystemIds
from intertie.model.names import REQUEST_ID, TaskName, task_id


def test_boot_clock_is_monotonic_and_has_a_boot_id() -> None:
    clock = SystemClock()
    readings = [clock.now() for _ in range(100)]
    assert [r.boot_ns for r in readings] == sorted(r.boot_ns for r in readings)
    assert {r.boot_id for r in readings} == {clock.now().boot_id}
    assert uuid.UUID(readings[0].boot_id)


def test_offset_shifts_only_utc() -> None:
    late, true = SystemClock(offset_ms=600_000), SystemClock()
    assert 599_000 < late.now().utc_ms - true.now().utc_ms < 601_000
    assert abs(late.now().boot_ns - true.now().boot_ns) < 10**9


def test_ids_are_unique_uuid7_with_current_time() -> None:
    ids = SystemIds()
    before = time.time_ns() // 1_000_000  # noqa: TID251 - what the identifier is checked against
    made = [uuid.UUID(ids.uuid7()) for _ in range(1000)]
    after = time.time_ns() // 1_000_000  # noqa: TID251 - what the identifier is checked against
    assert len(set(made)) == 1000
    assert {u.version for u in made} == {7}
    assert {u.variant for u in made} == {uuid.RFC_4122}
    assert all(before <= u.int >> 80 <= after for u in made)


def test_id_is_valid_as_request_id_and_task_id() -> None:
    made = SystemIds().uuid7()
    assert REQUEST_ID.fullmatch(made)
    name = TaskName("vision", task_id(5, made))
    assert TaskName.parse(str(name)) == name


def test_secrets_have_requested_length() -> None:
    ids = SystemIds()
    assert len(ids.token_hex(16)) == 32
    assert ids.token_hex(16) != ids.token_hex(16)


FORK = """
import os
from intertie.base.clock import SystemIds

ids = SystemIds()
ids.uuid7()  # fills the buffer of random bytes
if os.fork():
    os.wait()
print(*(ids.uuid7() for _ in range(2_000)))
"""


def test_forked_process_generates_different_ids() -> None:
    # A fork of pytest itself would run the fork handlers of gRPC, which can abort the child.
    output = subprocess.check_output([sys.executable, "-c", FORK], text=True)
    child, parent = ({each[14:] for each in line.split()} for line in output.splitlines())
    assert len(child) == len(parent) == 2_000
    assert not child & parent
