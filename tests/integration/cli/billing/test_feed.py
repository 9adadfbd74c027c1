"""`bill feed` and `bill verify` on a real federation: access, cursors, restores and expiry."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import chdir
from dataclasses import replace
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import Any

import duckdb
import pytest

from federation.server.billing.feed import reader
from intertie.billing.reports.feed import FeedEvent, page_payload, rebuild_envelope, reversal
from intertie.errors import IntertieError, Reason
from intertie.sdk.metering.feed import FeedCopy, open_feed_copy
from tests.support.billed_month import BILLING, READER, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.feed import assert_adds_up, booked

ACME, BETA, EU = "project/acme/ann", "project/beta/bo", "eu:operator/olga"
FIRST_RECORDS = 20
GUIDE = Path(__file__).parents[4] / "docs" / "billing" / "billing-systems.md"


@pytest.fixture
def billed(
    tmp_path: Path, background: BackgroundLoop, monkeypatch: pytest.MonkeyPatch
) -> Iterator[BilledMonth]:
    """Each region has sent its first records. A page has three entries."""
    monkeypatch.setattr(reader, "PAGE_ENTRIES", 3)
    month = last_month(lambda _, bodies: islice(bodies, FIRST_RECORDS), tasks=8)
    with billed_month(replace(month, regions=("eu", "us")), tmp_path, background) as billed:
        yield billed


def publish_the_rest(billed: BilledMonth, *regions: str) -> None:
    async def publish() -> None:
        for region in regions or billed.month.regions:
            await billed.month.publish(region, billed.scheduler(region), FIRST_RECORDS)

    billed.month.tamper = lambda _, bodies: bodies
    billed.harness.background.run(publish())


def refusal(billed: BilledMonth, path: Path, *arguments: str, identity: str = READER) -> str:
    result = billed.read_feed(path, *arguments, identity=identity)
    assert result.exit_code != 0
    return " ".join(result.stderr.split())


def verify(billed: BilledMonth, *arguments: object) -> Any:
    result = billed.harness.cli("bill", "verify", *map(str, arguments), "-o", "json")
    verdict = json.loads(result.stdout)
    assert result.exit_code == (0 if verdict["ok"] else 1)
    return verdict


def assert_query_of_the_guide_adds_up(billed: BilledMonth, directory: Path) -> None:
    (query,) = re.findall(r"```sql\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    with chdir(directory), duckdb.connect() as database:
        rows = database.execute(query).fetchall()
    dues = [(each.number, Decimal(each.due), Decimal(each.due)) for each in billed.invoices()]
    assert sorted(rows) == sorted(dues)


def write_events(file: Path, events: list[FeedEvent]) -> None:
    file.write_bytes(page_payload(events))


def test_each_role_reads_its_own_feed_and_foreign_cursors_are_refused(
    billed: BilledMonth, tmp_path: Path
) -> None:
    billed.close_month()
    everything = {each["id"]: each["data"] for each in billed.feed(tmp_path / "all")}
    own = billed.feed(tmp_path / "acme", identity=ACME)
    assert {each["subject"] for each in own} == {"acme"}
    assert all(each["data"] == everything[each["id"]] for each in own)
    assert_adds_up(own, [each for each in billed.invoices() if each.payer == "acme"])
    assert billed.feed(tmp_path / "named", "--payer=acme") == own
    sales = booked(billed.feed(tmp_path / "eu", identity=EU))
    assert {each["id"] for each in sales} == {
        id_ for id_, data in everything.items() if data.get("RegionId") == "eu"
    }
    assert not any("Tags" in each["data"] for each in sales)

    empty = tmp_path / "empty"
    for identity, option, message in (
        (BETA, "--payer=acme", "may not read"),
        (BETA, "--region=eu", "only its own charges"),
        (EU, "--region=us", "only the sales of eu"),
        (EU, "--payer=acme", "only the sales of eu"),
        (READER, "--payer=acne", "acne"),
        (READER, "--region=ue", "There is no regions/ue"),
    ):
        assert message in refusal(billed, empty, option, identity=identity)
    assert "feed/payer/acme, not to" in refusal(billed, tmp_path / "acme", identity=BETA)
    file = tmp_path / "acme" / "feed.cursor"
    saved = file.read_text()
    for text, message in (
        (saved.replace(f"#{len(own)}.", f"#{len(own) + 1}."), f"has {len(own)}."),
        (saved.replace(f"#{len(own)}.", "#1."), "another history"),
        (saved.replace("#", "?"), "is not a cursor of a feed"),
        ("", "is not a cursor file"),
    ):
        file.write_text(text)
        assert message in refusal(billed, file.parent, identity=ACME)
    file.unlink()
    assert "has entries, but" in refusal(billed, file.parent, identity=ACME)
    with open_feed_copy(empty / "feed.cursor", empty / "feed.jsonl"):
        assert "Another process" in refusal(billed, empty)


def test_verify_finds_each_change_of_a_saved_feed(billed: BilledMonth, tmp_path: Path) -> None:
    publish_the_rest(billed)
    task = billed.month.observation(0).grant.task
    billed.harness.ok("bill", "credit", task, "--reason=slow", identity=BILLING)
    before_close = len(billed.feed(tmp_path))
    billed.close_month()
    billed.feed(tmp_path)
    billed.harness.ok("bill", "metering", "pull", str(tmp_path / "logs"), identity=READER)
    checks = [f"--logs={tmp_path}/logs"]
    for invoice in billed.invoices():
        document = billed.harness.json("bill", "invoice", invoice.number, identity=READER)
        (tmp_path / invoice.number).write_text(json.dumps(document))
        checks.append(f"--invoice={tmp_path / invoice.number}")
    file = tmp_path / "feed.jsonl"
    lines = file.read_text().splitlines(keepends=True)
    verdict = verify(billed, file, *checks)
    assert (verdict["errors"], verdict["last"], verdict["open_entries"]) == ([], len(lines), 0)
    assert sorted(verdict["closes"]) == sorted(each.number for each in billed.invoices())
    assert "OK: entries 1 to" in billed.harness.ok("bill", "verify", str(file), *checks)

    file.write_text("".join(lines[:4] + lines[3:6] + lines[3:]))  # standard output, two crashes
    verdict = verify(billed, file)
    assert (verdict["errors"], verdict["repeated"]) == ([], 4)
    assert_query_of_the_guide_adds_up(billed, tmp_path)

    two_costs = lines[0].replace('"BilledCost":', '"BilledCost":"999","BilledCost":')
    for changed, message in (
        ([two_costs, *lines[1:]], "line 1: is not an entry"),
        ([json.dumps(json.loads(line)) + "\n" for line in lines], ""),
        (lines[3:], "entries 1 to 3 are missing"),
        (lines[:3] + lines[6:], "entries 4 to 6 are missing"),
        (lines[:4] + lines[5:], "lacks lines"),
        (lines[:9] + lines[:3], "entry 1 follows entry 9"),
        (lines[:4], "ends before its signature"),
        (lines[:before_close], "lacks its close"),
        ([lines[0].replace('"BilledCost":"', '"BilledCost":"1'), *lines[1:]], "changed"),
        ([lines[0].replace('"BilledCost":"', '"BilledCost":"1'), *lines], "no signature covers"),
        ([*lines, '{"half a'], "is not an entry"),
    ):
        file.write_text("".join(changed))
        errors = verify(billed, file, checks[-1])["errors"]
        assert message in errors[0] if message else errors == []

    file.write_text("".join(lines))
    (bundle,) = tmp_path.glob("logs/*/region/us/metering/entries/*")
    bundle.write_bytes(bundle.read_bytes().replace(b'"node":"n1"', b'"node":"n2"', 1))
    assert "root_mismatch" in verify(billed, file, checks[0])["errors"][0]


@pytest.mark.parametrize("is_declared_late", [False, True])
def test_a_restore_reverses_exactly_the_lost_entries(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop, is_declared_late: bool
) -> None:
    kept = billed.feed(tmp_path / "behind")
    background.run(billed.back_up(tmp_path))
    publish_the_rest(billed, "eu")
    billed.feed(tmp_path / "halfway")
    billed.close_month()
    seen = billed.feed(tmp_path / "ahead")
    billed.feed(tmp_path / "acme", identity=ACME)
    background.run(billed.restore(tmp_path, new_generation=not is_declared_late))
    if is_declared_late:
        assert "new generation" in refusal(billed, tmp_path / "ahead")
    # The feed grows past a reader's cursor, with other entries.
    publish_the_rest(billed, "us", "eu")
    if is_declared_late:
        assert "another history" in refusal(billed, tmp_path / "halfway")
        background.run(billed.start_generation(tmp_path))
    billed.close_month()

    warning = " ".join(billed.read_feed(tmp_path / "ahead").stderr.split())
    assert f"lost entries {len(kept) + 1} to {len(seen)}" in warning
    events = billed.feed(tmp_path / "ahead")
    assert len({each["id"] for each in events}) == len(events)
    ids = [each["id"] for each in billed.feed(tmp_path / "behind")]
    assert [each["id"] for each in booked(events)] == ids
    assert_adds_up(events, billed.invoices())
    assert_query_of_the_guide_adds_up(billed, tmp_path / "ahead")
    assert verify(billed, tmp_path / "ahead/feed.jsonl")["reversed"] == len(seen) - len(kept)
    billed.assert_feed_adds_up(tmp_path / "halfway")
    billed.assert_feed_adds_up(tmp_path / "ahead")
    own = [each for each in billed.invoices() if each.payer == "acme"]
    assert_adds_up(billed.feed(tmp_path / "acme", identity=ACME), own)


def lose_entries(billed: BilledMonth, path: Path) -> tuple[list[FeedEvent], list[FeedEvent]]:
    """Copy the feed into `path`, and restore a backup. Return the valid and the lost entries."""
    valid = billed.feed(path)
    billed.harness.background.run(billed.back_up(path))
    publish_the_rest(billed, "eu")
    lost = billed.feed(path)[len(valid) :]
    shutil.copytree(path / "state", path / "newer-backup")
    billed.harness.background.run(billed.restore(path))
    return valid, lost


def test_a_reader_that_cannot_reverse_lost_entries_stops(
    billed: BilledMonth, tmp_path: Path
) -> None:
    valid, lost = lose_entries(billed, tmp_path)
    publish_the_rest(billed)
    billed.close_month()
    named = f"lost entries {len(valid) + 1} to {len(valid + lost)}"

    async def read_over_grpc() -> None:
        cursor = json.loads((tmp_path / "feed.cursor").read_text())["cursor"]
        async with billed.harness.client(READER) as client:
            await anext(client.metering.feed(cursor))

    with pytest.raises(IntertieError, match=named) as caught:
        billed.harness.background.run(read_over_grpc())
    assert caught.value.reason is Reason.ENTRIES_LOST
    piped = billed.harness.cli(
        "bill", "feed", f"--cursor={tmp_path}/feed.cursor", "-f", identity=READER
    )
    assert (piped.exit_code, piped.stdout) == (1, "")
    assert named in " ".join(piped.stderr.split())

    file = tmp_path / "feed.jsonl"
    file.unlink()
    assert "cannot be reversed" in refusal(billed, tmp_path)
    write_events(file, lost[1:])
    assert "cannot be reversed" in refusal(billed, tmp_path)
    write_events(file, [valid[-1] | {"time": lost[-1]["time"]}, *lost])
    assert "another history" in refusal(billed, tmp_path)
    # Both remedies: read again with a new cursor, or put the lines back.
    again = {each["id"]: each for each in valid + billed.feed(tmp_path / "new")}
    assert_adds_up(again.values(), billed.invoices())
    write_events(file, lost)
    assert_adds_up(valid + billed.feed(tmp_path), billed.invoices())


def test_reversed_entries_do_not_return_with_a_newer_backup(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    valid, _ = lose_entries(billed, tmp_path)
    assert booked(billed.feed(tmp_path)) == valid
    background.run(billed.restore(tmp_path))
    assert booked(billed.feed(tmp_path)) == valid
    shutil.rmtree(tmp_path / "backup")
    (tmp_path / "newer-backup").rename(tmp_path / "backup")
    background.run(billed.restore(tmp_path))
    assert "brought it back" in refusal(billed, tmp_path)


def test_two_restores_reverse_each_entry_once(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    lose_entries(billed, tmp_path)
    publish_the_rest(billed, "us")
    billed.feed(tmp_path)
    shutil.rmtree(tmp_path / "backup")
    background.run(billed.back_up(tmp_path))
    publish_the_rest(billed, "eu")
    billed.feed(tmp_path)
    background.run(billed.restore(tmp_path))
    publish_the_rest(billed, "eu")
    billed.close_month()
    billed.assert_feed_adds_up(tmp_path)
    assert_query_of_the_guide_adds_up(billed, tmp_path)


def test_verify_accepts_only_the_reversals_of_a_signed_void(
    billed: BilledMonth, tmp_path: Path
) -> None:
    valid, lost = lose_entries(billed, tmp_path)
    read = valid + lost
    reversals = billed.feed(tmp_path)[len(read) :]
    first, *_, last = reversals
    publish_the_rest(billed, "us")
    new = billed.feed(tmp_path)[len(read + reversals) :]
    cheaper = first | {"data": first["data"] | {"BilledCost": "-999"}}
    page = [{k: v for k, v in each.items() if not k.startswith("page")} for each in valid[:3]]
    no_void = rebuild_envelope(page, valid[2]["pagesignatures"]).decode()
    file = tmp_path / "feed.jsonl"
    assert verify(billed, file)["ok"]
    for events, message in (
        (read + new, "follows entry"),
        (read + reversals[1:], "not those of the lost"),
        ([*read, cheaper, *reversals[1:]], "not those of the lost"),
        ([*read, reversal(valid[-1]), *reversals], "not those of the lost"),
        (read + reversals + reversals, "not those of the lost"),
        (valid + reversals, "not those of the lost"),
        (read + reversals[:-1], "ends before its signature"),
        ([*valid, reversal(valid[-1]), *new], "no signature covers"),
        ([*read, *reversals[:-1], last | {"voidenvelope": "{}"}], "unknown key"),
        ([*read, *reversals[:-1], last | {"voidenvelope": no_void}], "has no void"),
        (read + reversals + lost, "repeats an entry"),
        ([*valid, *new, *map(reversal, new), last], "an older void"),
    ):
        write_events(file, events)
        assert message in verify(billed, file)["errors"][0]


@pytest.mark.parametrize("written_bytes", [0, 100, 10**6])
def test_a_crash_in_a_page_neither_repeats_nor_loses_an_entry(
    billed: BilledMonth, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written_bytes: int
) -> None:
    def crash(copy: FeedCopy) -> None:
        if copy.progress.sequence == 6:
            with (tmp_path / "feed.jsonl").open("ab") as file:
                file.write(copy.progress.pending.encode()[:written_bytes])
            raise KeyboardInterrupt
        write_pending(copy)

    write_pending = FeedCopy.write_pending
    with monkeypatch.context() as patch:
        patch.setattr(FeedCopy, "write_pending", crash)
        assert billed.read_feed(tmp_path).exit_code != 0
    assert billed.feed(tmp_path) == billed.feed(tmp_path / "at-once")


def test_entries_expire_only_when_they_are_old_closed_and_archived(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    def archive(**settings: str) -> None:
        billed.servers.overrides.update(settings)
        background.run(billed.start())
        billed.harness.ok("bill", "metering", "archive", identity=BILLING)

    first = billed.feed(tmp_path / "slow")
    archive(**{"archive.url": str(tmp_path / "archive"), "retention.feed": "1ms"})
    assert billed.feed(tmp_path / "open") == first
    billed.close_month()
    closed = billed.feed(tmp_path / "prompt")
    billed.feed(tmp_path / "idle", identity=ACME)
    publish_the_rest(billed, "us")
    archive(**{"retention.feed": "1h"})
    assert booked(billed.feed(tmp_path / "young"))
    archive(**{"retention.feed": "1ms"})

    assert f"entries {len(first) + 1} to {len(closed)} of" in refusal(billed, tmp_path / "slow")
    assert "--skip-expired" in refusal(billed, tmp_path / "new")
    billed.feed(tmp_path / "idle", identity=ACME)
    rest = billed.feed(tmp_path / "new", "--skip-expired")
    assert billed.feed(tmp_path / "prompt") == closed + rest
    assert not verify(billed, tmp_path / "new/feed.jsonl")["ok"]
    assert verify(billed, tmp_path / "new/feed.jsonl", "--skip-expired")["ok"]
    archived = tmp_path / "archived.jsonl"
    archived.write_text("".join(map(Path.read_text, sorted(tmp_path.glob("archive/feed/*")))))
    invoices = [f"--invoice={path}" for path in tmp_path.glob("archive/invoices/*")]
    verdict = verify(billed, archived, f"--logs={tmp_path}/archive", *invoices)
    assert (verdict["errors"], verdict["last"]) == ([], len(closed))
    assert len(verdict["invoices_checked"]) == len(billed.invoices())
