"""What keeps a workspace from being idle."""

import pytest

from edge_agent.domain.idle import InputDetector, load_of
from intertie.base.values import changed
from intertie.model.debug import DeviceStats, RankStats, SessionKind

CODE_SERVER = ((250, 56), (270, 22), (290, 22), (310, 30), (330, 25), (2300, 14), (2900, 10))
"""The milliseconds and sizes of what an untouched tab was seen to send every 5 seconds."""


def test_only_a_page_load_or_a_new_message_is_input_at_once() -> None:
    detector = InputDetector(SessionKind.PORT, set(), 0)
    traffic = {
        b"GET /lab HTTP/1.1\r\nSec-Fetch-Mode: navigate\r\n\r\n": True,
        b"GET /api/kernels HTTP/1.1\r\nSec-Fetch-Mode: cors\r\n\r\n": False,
        b"PUT /layout?1 HTTP/1.1\r\nContent-Length: 700\r\n\r\n" + bytes(700): True,
        b"PUT /layout?2 HTTP/1.1\r\nContent-Length: 700\r\n\r\n": False,
        bytes(700): False,
        b"\x8a\x80mask": False,
        b"\x82" + b"a" * 600: True,
        b"\x82" + b"b" * 600: False,
    }
    assert {data: bool(detector.on_input(data, 0)) for data in traffic} == traffic


@pytest.mark.parametrize("kind", [SessionKind.PORT, SessionKind.SSH])
@pytest.mark.parametrize("tabs", [1, 3])
def test_typing_stands_out_from_the_timers_of_any_number_of_tabs(
    kind: SessionKind, tabs: int
) -> None:
    timers = [(at + ms, size) for at in range(0, 900_000, 5_000) for ms, size in CODE_SERVER]
    refreshes = [(at, 300) for at in range(0, 900_000, 60_000)] * 50
    keys = [(at, size) for at in range(600_000, 630_000, 300) for size in (78, 22, 42)]
    detector = InputDetector(kind, set(), 0)
    traffic = sorted(timers * tabs + refreshes + keys)
    used_ms = [at for at, size in traffic if detector.on_input(bytes(size), at)]
    assert {at // 60_000 for at in used_ms if at > 300_000} == {10}


@pytest.mark.parametrize(("period_ms", "is_use"), [(1_000, True), (30_000, False)])
def test_a_download_is_use_but_a_refresh_is_not(period_ms: int, is_use: bool) -> None:
    detector = InputDetector(SessionKind.SSH, set(), 0)
    times = range(0, 120_000, period_ms)
    assert any(detector.on_output(bytes(1 << 16), at) for at in times) is is_use


@pytest.mark.parametrize(
    ("percent", "is_shared", "expected"), [(0, False, False), (50, False, True), (50, True, False)]
)
def test_only_a_busy_device_of_its_own_is_load(
    percent: int, is_shared: bool, expected: bool
) -> None:
    before = RankStats(rank=0, cpu_millis=2, cpu_limit_millis=1000)
    after = changed(before, devices=(DeviceStats(index=0, model="", utilization_percent=percent),))
    assert bool(load_of(before, after, shares_device=is_shared)) is expected
