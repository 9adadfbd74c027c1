"""Start times and cron expressions as people write them."""

from datetime import datetime
from itertools import islice

import pytest

from intertie.base.wall_times import cron_times, format_iso_time, format_wall_time
from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.model.schedules import start_time_ms


def ms(text):
    return round(datetime.fromisoformat(text).timestamp() * 1000)


def parse(fields):
    return parse_spec(f"run: {{command: [a]}}\n{fields}\n".encode())


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("22:00", "2027-03-27T22:00:00Z"),
        ("9:30", "2027-03-28T09:30:00Z"),
        ("22:00 Europe/Berlin", "2027-03-27T21:00:00Z"),
        ("08:00 Europe/Berlin", "2027-03-28T06:00:00Z"),
        ("+2h", "2027-03-27T14:00:00Z"),
        ("2027-04-01", "2027-04-01T00:00:00Z"),
        ("2027-04-01 08:00", "2027-04-01T08:00:00Z"),
        ("2027-04-01T08:00+08:00", "2027-04-01T00:00:00Z"),
        ("2027-04-01 08:00 Asia/Shanghai", "2027-04-01T00:00:00Z"),
        ("2020-01-01T00:00Z", "2020-01-01T00:00:00Z"),
    ],
)
def test_a_start_time(text, expected):
    spec = parse(f"start_at: {text}")
    assert format_iso_time(start_time_ms(spec.start_at, ms("2027-03-27T12:00Z"))) == expected


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("30 2 * * *", "2027-03-27T12:00Z", ["03-28 03:00 CEST", "03-29 02:30 CEST"]),
        ("30 2 * * *", "2027-10-30T12:00Z", ["10-31 02:30 CEST", "11-01 02:30 CET"]),
        ("30 2 * * *", "2027-10-31T01:10Z", ["11-01 02:30 CET", "11-02 02:30 CET"]),
        ("@hourly", "2027-10-30T23:30Z", ["10-31 02:00 CEST", "10-31 02:00 CET"]),
    ],
)
def test_summer_time_neither_drops_nor_repeats_a_time(cron, after, expected):
    times = islice(cron_times(cron, "Europe/Berlin", ms(after)), 2)
    assert [format_wall_time(at_ms, "Europe/Berlin")[9:] for at_ms in times] == expected


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"])
@pytest.mark.parametrize("cron", ["30 2 * * *", "0,30 0-3 * * *", "15 */2 * * *", "0 0 * * 0"])
def test_times_are_the_same_from_wherever_they_are_continued(cron, zone):
    """A failover or a restore continues from a stored time, and must give each the same index."""
    times = []
    for at_ms in cron_times(cron, zone, ms("2027-01-01T00:00Z")):
        if at_ms > ms("2028-01-01T00:00Z"):
            break
        times.append(at_ms)
    assert times == sorted(set(times))
    assert [next(cron_times(cron, zone, at_ms)) for at_ms in times[:-1]] == times[1:]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("start_at: tonight", "start_at: 'tonight' is not a time"),
        ("start_at: 25:00", "is not a time"),
        ("start_at: 2h", "is not a time"),
        ("start_at: +soon", "start_at"),
        ("start_at: 10:00 PM", "'PM' is not a time zone"),
        ("start_at: 22:00 EST", "'EST' is not a time zone"),
        ("start_at: 9999-12-31", "after the year 2099"),
        ("start_at: 2027-04-01T08:00Z Asia/Shanghai", "both an offset and a time zone"),
        ("schedule: */5 * * * *", "needs quotes"),
        ("schedule: @daily", "needs quotes"),
        ("schedule: nightly", "has 1 fields"),
        ("schedule: 0 0 2 * * *", "has 6 fields"),
        ("schedule: 0 24 * * *", "bad hour"),
        ("schedule: 0 0 30 2 *", "schedule.cron"),
        ("schedule: {cron: '@daily', time_zone: ../../etc/passwd}", "is not a time zone"),
        ("schedule: '@daily'\narray: 3", "cannot be combined with schedule"),
        ("schedule: '@daily'\ndepends_on: ['a[i]']", "cannot be combined with NAME[i]"),
        ("run_if: always", "needs depends_on"),
        (
            "run_if: always\ndepends_on: [a]\ndata: [{name: x, uri: 'task:a'}]",
            "exists only after a success",
        ),
    ],
)
def test_a_mistake_is_refused_with_its_cause(fields, expected):
    with pytest.raises(CallerError) as refusal:
        parse(fields)
    assert expected in refusal.value.message
