"""The state of each release opens, prints what the release printed, and all its items work."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.releases import opening
from tests.releases.archive import SAVED, has_partner
from tests.releases.comparison import differences
from tests.releases.install import COMMITS
from tests.releases.opening import OpenState
from tests.releases.workload import DATA, SECRET, WAIT_S, submit, wait_for, write_task
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, open_bed
from tests.support.sites.runbook import wait_until_prints
from tests.support.waiting import eventually_sync

pytestmark = [pytest.mark.timeout(600), pytest.mark.usefixtures("has_test_bed")]

SLOW_WAYS = (
    opening.from_lab_backup,
    opening.from_server_backups,
    opening.from_backups_to_postgres,
    opening.on_postgres_of_release,
)
CASES = [
    pytest.param(
        (version, way),
        id=f"{version}-{way.__name__}",
        marks=[pytest.mark.heavy] if way in SLOW_WAYS else [],
    )
    for version in COMMITS
    for way in (opening.in_place, *SLOW_WAYS)
]


@pytest.fixture(scope="module", params=CASES)
def case(request: pytest.FixtureRequest) -> tuple[str, opening.Opening]:
    version, way = request.param
    return version, way


@pytest.fixture(scope="module")
def case_bed(case: tuple[str, opening.Opening]) -> Iterator[Bed]:
    """Return a new bed for each case."""
    with open_bed() as bed:
        yield bed


@pytest.fixture(scope="module")
def opened(case_bed: Bed, case: tuple[str, opening.Opening]) -> OpenState:
    version, way = case
    state = opening.boot(case_bed, version)
    way(state)
    wait_until_prints(state.head, "intertie task logs succeeded", "a log")
    wait_until_prints(state.head, "intertie task logs borrowed", "a log")
    return state


@pytest.fixture(scope="module")
def changes(opened: OpenState) -> list[str]:
    """Repeat the recorded commands, and return what they print differently."""
    return [
        f"{host.name}: {difference}"
        for host in (opened.head, opened.east)
        for command, old in opened.record.printed[host.name].items()
        for difference in differences(command, old, host.json(f"intertie {command}"))
    ]


@pytest.fixture(scope="module")
def state(opened: OpenState, changes: list[str]) -> OpenState:
    """Return the state for tests that change it, so only after the comparison."""
    if not has_partner(opened.record.version):
        opening.replace_spare(opened)
    return opened


def downloaded(host: Host, command: str) -> dict[str, str]:
    """Return the content of each file that a command downloads, by its base name."""
    directory = host.run("mktemp -d -p .").strip()
    host.run(f"intertie {command} --download {directory}")
    files = filter(lambda path: path.is_file(), host.path(directory).rglob("*"))
    return {file.name: file.read_text() for file in files}


def feed_entries(text: str) -> list[dict[str, Any]]:
    """Return a feed's entries without the signatures of pages, which end where a read ends."""
    entries = map(json.loads, text.splitlines())
    return [{key: each[key] for key in each if not key.startswith("page")} for each in entries]


def is_held_by_restore(task: Any) -> bool:
    return str(task.get("held", {}).get("code")).endswith("RESTORED")


def wait_for_end(host: Host, name: str, state: str) -> None:
    """Wait for a task's final state. If a restore holds it, retry it, as the guide says."""

    def has_ended() -> bool:
        task = host.json(f"intertie task show {name}")
        if is_held_by_restore(task):
            host.run(f"intertie task retry {name}")
        assert task["state"] == f"TASK_STATE_{state}", task
        return True

    eventually_sync(has_ended, WAIT_S, 1, what=f"{name} to be {state}")


def test_the_commands_print_what_the_release_printed(changes: list[str]) -> None:
    assert not changes, "\n".join(changes)


def test_logs_outputs_and_checkpoints_have_their_content(state: OpenState) -> None:
    head = state.head
    for name in ("succeeded", "borrowed", "'sweep[1]'"):
        assert head.run(f"intertie task logs {name}") == "a log\n"
        assert downloaded(head, f"task outputs {name}") == {"model": DATA}
    assert head.run("intertie task logs cancelled") == "a log\n"
    assert downloaded(head, "task checkpoint failed") == {"data": DATA, "state": DATA}


def test_the_other_lab_has_its_task_and_runs_a_new_one(state: OpenState) -> None:
    assert downloaded(state.east, "task outputs own") == {"model": DATA}
    submit(state.east, "later", "echo a new log", "east")
    wait_for(state.east, later="SUCCEEDED")
    assert state.east.run("intertie task logs later") == "a new log\n"


def test_a_new_task_gets_the_stored_secret_and_a_stored_checkpoint(state: OpenState) -> None:
    script = f'cmp data "$INTERTIE_CHECKPOINT_DIR/state"; test "$TOKEN" = {SECRET}'
    fields = {"resume_from": "failed", "checkpoint": {}, "run": {"secrets": ["TOKEN"]}}
    submit(state.head, "resumed", script, "lab", **fields)
    wait_for(state.head, resumed="SUCCEEDED")


def test_a_held_task_continues_and_then_the_one_that_waits_for_it(state: OpenState) -> None:
    state.head.run("intertie task retry held")
    wait_for(state.head, held="SUCCEEDED")
    wait_for_end(state.head, "pending", "SUCCEEDED")
    assert state.head.run("intertie task logs held") == "saved\nresumed\n"
    assert downloaded(state.head, "task outputs pending") == {"model": DATA}


def test_the_tasks_that_the_power_cut_interrupted_end(state: OpenState) -> None:
    head = state.head
    wait_for(head, cancelling="CANCELLED")
    for name in ("running", "unknown", "assigned"):
        wait_for_end(head, name, "SUCCEEDED")
    for name in ("running", "unknown"):
        assert head.run(f"intertie task logs {name}").endswith("resumed\n")
    assert downloaded(head, "task outputs assigned") == {"model": DATA}


def test_the_workspace_starts_with_its_home(state: OpenState) -> None:
    state.head.run("intertie workspace start desk")
    assert state.head.run("intertie task exec desk -- sh -c 'cat ~/notes'") == DATA


def test_the_service_answers_to_its_old_key(state: OpenState) -> None:
    key = f"Authorization: Bearer $(cat {SAVED}/service.key)"
    (region,) = state.head.json("intertie service show web")["regions"]
    curl = f'curl -sSf --cacert {region["ca_bundle"]} -H "{key}" {region["url"]}data'
    wait_until_prints(state.head, curl, DATA)


def test_the_invoice_is_unchanged_and_verifies_with_new_logs(state: OpenState) -> None:
    head = state.head
    old = json.loads(head.path(f"{SAVED}/invoice.json").read_text())
    assert head.json(f"intertie bill invoice {old['invoice']['number']}") == old
    head.run(f"""
        intertie bill metering pull {SAVED}/logs
        intertie bill verify {SAVED}/invoice.json --logs {SAVED}/logs
        intertie bill metering pull new-logs
        intertie bill verify {SAVED}/invoice.json --logs new-logs""")


def test_a_merged_gang_fails_with_a_reason_and_keeps_its_files(state: OpenState) -> None:
    if has_partner(state.record.version):
        pytest.skip("only 0.6 has merged gangs")
    head = state.head

    def has_stopped() -> bool:
        task = head.json("intertie task show merged")
        if is_held_by_restore(task):
            return "needs the merge" in head.attempt("intertie task retry merged").stderr
        assert task["state"] == "TASK_STATE_FAILED", task
        return "gang.shared" in head.run("intertie task show merged")

    eventually_sync(has_stopped, WAIT_S, 1)
    files = downloaded(head, "task checkpoint merged")
    assert (files["shard-0"], files["shard-1"]) == (DATA, DATA)


def test_the_feed_continues_from_its_cursor(state: OpenState) -> None:
    if not has_partner(state.record.version):
        pytest.skip("0.6 has no feed")
    head = state.head
    feed = head.path(f"{SAVED}/feed.jsonl")
    old = feed.read_text()

    def has_grown() -> bool:
        head.run(f"intertie bill feed --cursor {SAVED}/feed.cursor --out {SAVED}/feed.jsonl")
        return feed.read_text() != old

    eventually_sync(has_grown, WAIT_S, 1)
    assert feed.read_text().startswith(old)
    entries = feed_entries(feed.read_text())
    assert [int(each["sequence"]) for each in entries] == list(range(1, len(entries) + 1))
    again = feed_entries(head.run("intertie bill feed --cursor new.cursor"))
    assert again[: len(entries)] == entries
    head.run(f"intertie bill verify {SAVED}/feed.jsonl")


def test_the_time_limits_bind_new_tasks(state: OpenState) -> None:
    if not has_partner(state.record.version):
        pytest.skip("0.6 has no time limits")
    file = write_task(state.head, "long", "true", run={"timeout": "96h"})
    planned = state.head.attempt(f"intertie plan {file}")
    assert "3d" in planned.stdout + planned.stderr
