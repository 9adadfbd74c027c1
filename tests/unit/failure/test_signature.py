"""Failure signatures match for similar failures and reveal no task output."""

from intertie.model.states import FailureClass
from serverlib.rules.failure.signature import digest_of_tail, signature

TRACE = b"""Traceback (most recent call last):
  File "/var/lib/agent/runs/0a1b/work/train.py", line 31, in <module>
    step()
RuntimeError: CUDA error 719 at 0x7f3a90 in pid 4711
"""


def test_volatile_details_are_ignored() -> None:
    other = TRACE.replace(b"4711", b"99").replace(b"0a1b", b"ffff").replace(b"0x7f3a90", b"0xdead")
    assert digest_of_tail(TRACE) == digest_of_tail(other)


def test_different_text_has_different_digest() -> None:
    assert digest_of_tail(TRACE) != digest_of_tail(TRACE.replace(b"CUDA error", b"disk error"))


def test_only_last_lines_count() -> None:
    chatter = b"".join(b"epoch of the morning\n" for _ in range(1_000))
    assert digest_of_tail(chatter + b"a\nb\nc\nd\ne\n") == digest_of_tail(b"a\nb\nc\nd\ne\n")


def test_blank_log_has_no_digest() -> None:
    assert digest_of_tail(b"\n \n") == ""


def test_signature_depends_on_class_status_and_text() -> None:
    one = signature(FailureClass.HANG, None, 9, "signal 9 ended it", "ab")
    assert one.startswith("HANG signal 9 ")
    assert one == signature(FailureClass.HANG, None, 9, "signal 9 ended it", "ab")
    assert one != signature(FailureClass.HANG, None, 9, "signal 9 ended it", "cd")
    assert one != signature(FailureClass.HANG, 3, 0, "signal 9 ended it", "ab")
    assert one != signature(FailureClass.IO, None, 9, "signal 9 ended it", "ab")


def test_signature_contains_no_task_output() -> None:
    result = signature(FailureClass.USER, 1, 0, "it exited with code 1", digest_of_tail(b"secret"))
    assert "secret" not in result
