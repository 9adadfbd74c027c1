"""Reading tasks: lists, filters, page tokens, watches and authorization."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import region_service_pb2, states_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.model.spec import Placement, Priority
from intertie.model.states import FailureClass, Outcome, TaskState
from tests.support.fakes.region_client import FakeRegion
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    reason_of,
    refusal_of,
    wait_for_state,
)
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

PARENT = "projects/demo"


async def names(tasks: TaskServiceStub, **more: Any) -> list[str]:
    listed = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, **more))
    return [task.spec.name for task in listed.tasks]


async def test_list_shows_live_and_finished_tasks_newest_first(tasks: TaskServiceStub) -> None:
    created = [await tasks.CreateTask(make_create(n, name=f"t{n}")) for n in range(6)]
    for n in (0, 2, 4):
        request = pb.CancelTaskRequest(name=created[n].name, request_id=make_request_id(90 + n))
        await tasks.CancelTask(request)
    assert await names(tasks) == ["t5", "t4", "t3", "t2", "t1", "t0"]
    assert await names(tasks, filter="state = CANCELLED") == ["t4", "t2", "t0"]
    assert await names(tasks, filter='state != "CANCELLED"') == ["t5", "t3", "t1"]


async def test_pages_have_no_gaps_or_duplicates(tasks: TaskServiceStub) -> None:
    for n in range(7):
        await tasks.CreateTask(make_create(n, name=f"t{n}"))
    seen: list[str] = []
    token = ""
    sizes = []
    while True:
        page = await tasks.ListTasks(
            pb.ListTasksRequest(parent=PARENT, page_size=3, page_token=token)
        )
        seen += [task.spec.name for task in page.tasks]
        sizes.append(len(page.tasks))
        token = page.next_page_token
        if not token:
            break
    assert sizes == [3, 3, 1]
    assert seen == [f"t{n}" for n in reversed(range(7))]


async def test_filters_match_labels_names_and_states(tasks: TaskServiceStub) -> None:
    await tasks.CreateTask(make_create(1, name="a", labels={"team": "vision"}))
    await tasks.CreateTask(make_create(2, name="b", labels={"team": "speech"}))
    assert await names(tasks, filter='labels.team = "vision"') == ["a"]
    assert await names(tasks, filter='state = "PENDING" AND display_name = b') == ["b"]
    assert await names(tasks, filter='labels.none = "x"') == []


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ("stat = PENDING", "Did you mean state?"),
        ("state = PENDIN", "Did you mean PENDING?"),
        ("state > PENDING", "'>' is not supported"),
        ("state = PENDING OR state = FAILED", "expected AND"),
        ("state =", "incomplete"),
        ("(state = PENDING)", "'(' is not supported"),
    ],
    ids=["field", "value", "operator", "or", "short", "parenthesis"],
)
async def test_invalid_filter_is_rejected_with_its_position(
    tasks: TaskServiceStub, text: str, part: str
) -> None:
    refused = await refusal_of(tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, filter=text)))
    assert refused.reason is Reason.INVALID_FIELD
    assert part in str(refused)
    assert "at character" in str(refused)


async def test_page_token_is_bound_to_its_request(tasks: TaskServiceStub) -> None:
    for n in range(3):
        await tasks.CreateTask(make_create(n))
    page = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, page_size=1))
    token = page.next_page_token
    for request in (
        pb.ListTasksRequest(parent=PARENT, page_size=1, page_token=token, filter="state = FAILED"),
        pb.ListTasksRequest(parent=PARENT, page_size=1, page_token=token[:-2] + "AA"),
        pb.ListTasksRequest(parent=PARENT, page_size=1, page_token="x" * 9_000),
        pb.ListTasksRequest(parent=PARENT, page_size=1, page_token="not base64!"),
    ):
        assert await reason_of(tasks.ListTasks(request)) is Reason.TOKEN_INVALID
    events = pb.ListTaskEventsRequest(parent=page.tasks[0].name, page_token=token)
    assert await reason_of(tasks.ListTaskEvents(events)) is Reason.TOKEN_INVALID


async def test_runs_and_events_are_read_by_name(tasks: TaskServiceStub, eu: FakeRegion) -> None:
    created = await tasks.CreateTask(make_create())
    await eu.run_of(created.name)

    async def running() -> Any:
        run = await tasks.GetRun(pb.GetRunRequest(name=f"{created.name}/runs/1"))
        return run if run.state == states_pb2.RUN_STATE_RUNNING else None

    async def started() -> bool:
        return bool((await tasks.ListRuns(pb.ListRunsRequest(parent=created.name))).runs)

    await eventually(started)
    run = await eventually(running)
    assert (run.region, run.node) == ("eu", "n1")
    assert await reason_of(tasks.GetRun(pb.GetRunRequest(name=f"{created.name}/runs/2"))) is (
        Reason.NOT_FOUND
    )
    seen = []
    token = ""
    while True:
        page = await tasks.ListTaskEvents(
            pb.ListTaskEventsRequest(parent=created.name, page_size=1, page_token=token)
        )
        seen += [event.reason for event in page.events]
        token = page.next_page_token
        if not token:
            break
    assert seen == ["SUBMITTED", "ASSIGNED", "QUEUED", "RUNNING"]


# --- watching -------------------------------------------------------------------------------------


async def events_of(stream: Any, count: int) -> tuple[list[str], str]:
    """Read at least `count` events as `task:reason`, and return them with the resume token."""
    seen: list[str] = []
    token = ""
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        async for response in stream:
            seen += [f"{event.task}:{event.reason}" for event in response.events]
            token = response.resume_token
            if len(seen) >= count:
                break
    stream.cancel()
    return seen, token


async def test_watch_sends_each_event_with_the_current_state(tasks: TaskServiceStub) -> None:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT))
    first: asyncio.Task[Any] = asyncio.ensure_future(anext(aiter(stream)))
    created = await tasks.CreateTask(make_create())

    async def has_response() -> bool:
        if not first.done():
            await tasks.CreateTask(make_create(2))
        return first.done()

    await eventually(has_response)
    response = first.result()
    assert response.events[0].reason == "SUBMITTED"
    assert response.tasks[0].state == states_pb2.TASK_STATE_PENDING
    assert response.tasks[0].name in {created.name, response.events[0].task}
    stream.cancel()


async def test_resumed_watch_has_no_gaps_or_duplicates(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    await tasks.CreateTask(make_create(0))
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, tasks=[], send_initial=True))
    first = await anext(aiter(stream))
    token = first.resume_token
    stream.cancel()
    created = [(await tasks.CreateTask(make_create(n))).name for n in range(1, 30)]
    seen: list[str] = []
    while len(seen) < 29:
        resumed = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
        more, token = await events_of(resumed, min(7, 29 - len(seen)))
        seen += more
    assert sorted(seen) == sorted(f"{name}:SUBMITTED" for name in created)


async def current_token(tasks: TaskServiceStub) -> str:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    return (await events_of(stream, 0))[1]


async def test_resumed_watch_sees_a_concurrent_cancel_and_run_update(
    tasks: TaskServiceStub, eu: FakeRegion
) -> None:
    one, other = [(await tasks.CreateTask(make_create(n))).name for n in range(2)]

    async def both_run() -> bool:
        return len(await names(tasks, filter="state = RUNNING")) == 2

    for name in (one, other):
        await eu.run_of(name)
    await eventually(both_run)
    resume = pb.WatchTasksRequest(parent=PARENT, resume_token=await current_token(tasks))
    cancel = pb.CancelTaskRequest(name=one, request_id=make_request_id(9))
    await asyncio.gather(tasks.CancelTask(cancel), eu.end(other))
    seen, _ = await events_of(tasks.WatchTasks(resume), 3)
    assert sorted(seen) == sorted([f"{one}:CANCEL", f"{one}:CANCELLED", f"{other}:SUCCEEDED"])


async def test_watch_sees_an_event_from_an_unconfirmed_commit(
    replica: Application, tasks: TaskServiceStub
) -> None:
    created = await tasks.CreateTask(make_create())
    watch = pb.WatchTasksRequest(parent=PARENT, resume_token=await current_token(tasks))
    stream = tasks.WatchTasks(watch)
    assert replica._commit_loop is not None
    store = replica._commit_loop.store = FaultyStore(replica._commit_loop.store)
    store.inject(Fault.FAIL_AFTER)
    cancel = pb.CancelTaskRequest(name=created.name, request_id=make_request_id(9))
    assert await reason_of(tasks.CancelTask(cancel)) is Reason.STORE_UNAVAILABLE
    assert (await events_of(stream, 1))[0] == [f"{created.name}:CANCEL"]


async def test_reload_wakes_watchers_before_their_heartbeat(
    replica: Application, tasks: TaskServiceStub
) -> None:
    assert replica._commit_loop is not None
    store = replica._commit_loop.store = FaultyStore(replica._commit_loop.store)
    watcher = asyncio.create_task(replica._event_feed.wait(2 * WAIT_TIMEOUT_S))
    store.inject(Fault.FAIL_AFTER)
    assert await reason_of(tasks.CreateTask(make_create())) is Reason.STORE_UNAVAILABLE
    await eventually(watcher.done, what="the watcher wakes")


async def test_watch_resumes_after_a_replica_restart(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    token = (await anext(aiter(stream))).resume_token
    stream.cancel()
    created = [(await tasks.CreateTask(make_create(n))).name for n in range(5)]
    await replica.stop()
    second = await harness.start()
    again = harness.tasks(second.address)
    resumed = again.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
    seen, _ = await events_of(resumed, 5)
    assert sorted(seen) == sorted(f"{name}:SUBMITTED" for name in created)


async def test_watch_of_one_task_sends_its_state_then_only_its_events(
    tasks: TaskServiceStub,
) -> None:
    created = await tasks.CreateTask(make_create(1))
    await tasks.CreateTask(make_create(2))
    stream = tasks.WatchTasks(
        pb.WatchTasksRequest(parent=PARENT, tasks=[created.name], send_initial=True)
    )
    responses: AsyncIterator[Any] = aiter(stream)
    first = await anext(responses)
    assert [task.name for task in first.tasks] == [created.name]
    await tasks.CreateTask(make_create(3))
    await tasks.CancelTask(pb.CancelTaskRequest(name=created.name, request_id=make_request_id(9)))
    second = await anext(responses)
    assert [event.reason for event in second.events] == ["CANCEL"]
    assert second.tasks[0].state == states_pb2.TASK_STATE_CANCELLED
    stream.cancel()


async def test_resume_token_is_bound_to_its_request(tasks: TaskServiceStub) -> None:
    created = await tasks.CreateTask(make_create(1))
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    token = (await anext(aiter(stream))).resume_token
    stream.cancel()
    other = pb.WatchTasksRequest(parent=PARENT, tasks=[created.name], resume_token=token)
    assert await reason_of(tasks.WatchTasks(other)) is Reason.TOKEN_INVALID
    altered = pb.WatchTasksRequest(parent=PARENT, resume_token=token[:-3] + "AAA")
    assert await reason_of(tasks.WatchTasks(altered)) is Reason.TOKEN_INVALID


# --- authorization ----------------------------------------------------------------------------


async def test_task_of_another_project_is_inaccessible_in_every_call(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    created = await tasks.CreateTask(make_create())
    eve = harness.tasks(replica.address, "project/other/eve")
    name = created.name
    for call in (
        eve.GetTask(pb.GetTaskRequest(name=name)),
        eve.CancelTask(pb.CancelTaskRequest(name=name, request_id=make_request_id(9))),
        eve.ListTasks(pb.ListTasksRequest(parent=PARENT)),
        eve.ListTaskEvents(pb.ListTaskEventsRequest(parent=name)),
        eve.ExplainTask(pb.ExplainTaskRequest(name=name)),
        eve.ListRuns(pb.ListRunsRequest(parent=name)),
        eve.WatchTasks(pb.WatchTasksRequest(parent=PARENT)),
        eve.ReadTaskLogs(pb.ReadTaskLogsRequest(name=name)),
        eve.CreateTask(make_create(2)),
    ):
        assert await reason_of(call) is Reason.PERMISSION_DENIED
    own = f"projects/other/tasks/{name.rpartition('/')[2]}"
    assert await reason_of(eve.GetTask(pb.GetTaskRequest(name=own))) is Reason.NOT_FOUND
    watch = pb.WatchTasksRequest(parent="projects/other", tasks=[name])
    assert await reason_of(eve.WatchTasks(watch)) is Reason.INVALID_FIELD


@pytest.mark.parametrize("identity", ["billing/bob", "eu:operator/joe", "eu:node/n1"])
async def test_other_roles_cannot_access_tasks(
    harness: FederationHarness, replica: Application, identity: str
) -> None:
    stub = harness.tasks(replica.address, identity)
    assert await reason_of(stub.CreateTask(make_create())) is Reason.PERMISSION_DENIED
    listing = stub.ListTasks(pb.ListTasksRequest(parent=PARENT))
    assert await reason_of(listing) is Reason.PERMISSION_DENIED


async def test_admin_can_read_any_project_but_cannot_submit(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    created = await tasks.CreateTask(make_create())
    admin = harness.tasks(replica.address, "admin/root")
    assert (await admin.GetTask(pb.GetTaskRequest(name=created.name))).name == created.name
    assert await reason_of(admin.CreateTask(make_create(2))) is Reason.PERMISSION_DENIED


async def test_operator_can_read_only_its_own_region(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    stub = RegionServiceStub(harness.channel(replica.address, "us:operator/joe"))
    request = region_service_pb2.GetRegionRequest(name="regions/eu")
    assert await reason_of(stub.GetRegion(request)) is Reason.PERMISSION_DENIED


async def test_unknown_and_malformed_task_names_get_different_errors(
    tasks: TaskServiceStub,
) -> None:
    missing = f"{PARENT}/tasks/01-00000000-0000-7000-8000-000000000000"
    assert await reason_of(tasks.GetTask(pb.GetTaskRequest(name=missing))) is Reason.NOT_FOUND
    broken = pb.GetTaskRequest(name=f"{PARENT}/tasks/ff-x")
    assert await reason_of(tasks.GetTask(broken)) is Reason.INVALID_FIELD
    other_shard = f"{PARENT}/tasks/ff-00000000-0000-7000-8000-000000000000"
    assert await reason_of(tasks.GetTask(pb.GetTaskRequest(name=other_shard))) is Reason.NOT_FOUND


# --- large tasks ----------------------------------------------------------------------------------

DEFAULT_MESSAGE_LIMIT = 4 << 20
"""The default message size limit of a gRPC client."""


async def large_tasks(tasks: TaskServiceStub) -> list[str]:
    """Create tasks whose total size exceeds the default message limit."""
    requests = [make_create(n) for n in range(24)]
    for request in requests:
        request.spec.run.env.update({"A": "a" * 100_000, "B": "b" * 100_000})
    return sorted([(await tasks.CreateTask(request)).name for request in requests])


async def test_pages_of_large_tasks_are_shortened_without_gaps(tasks: TaskServiceStub) -> None:
    created = await large_tasks(tasks)
    pages = [await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))]
    while token := pages[-1].next_page_token:
        pages.append(await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, page_token=token)))
    assert max(page.ByteSize() for page in pages) < DEFAULT_MESSAGE_LIMIT
    assert sorted(task.name for page in pages for task in page.tasks) == created


async def test_watch_of_large_tasks_can_resume_after_each_message(tasks: TaskServiceStub) -> None:
    token = await current_token(tasks)
    created = await large_tasks(tasks)
    seen: list[str] = []
    while len(seen) < len(created):
        resumed = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
        part, token = await events_of(resumed, 1)
        assert len(part) < len(created)
        seen += part
    assert sorted(seen) == [f"{name}:SUBMITTED" for name in created]


async def test_watch_sends_its_first_token_after_all_initial_tasks(tasks: TaskServiceStub) -> None:
    created = await large_tasks(tasks)
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, tasks=created, send_initial=True))
    seen: list[str] = []
    async for part in stream:
        assert part.ByteSize() < DEFAULT_MESSAGE_LIMIT
        seen += [task.name for task in part.tasks]
        if part.resume_token:
            break
    stream.cancel()
    assert seen == created


async def test_spec_above_the_size_limit_is_rejected(tasks: TaskServiceStub) -> None:
    request = make_create()  # JSON escapes each of these characters as six bytes.
    request.spec.run.env.update({"A": "\1" * 125_000, "B": "\1" * 125_000})
    request.spec.run.command.append("\1" * 125_000)
    assert "the limit is 2097152" in (await refusal_of(tasks.CreateTask(request))).message


async def test_the_index_finds_old_tasks_and_follows_their_changes(
    tasks: TaskServiceStub, eu: FakeRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = (await tasks.CreateTask(make_create(1, name="old", labels={"a": "b"}))).name
    await wait_for_state(tasks, old, "RUNNING")
    for n in range(2, 6):
        new = (await tasks.CreateTask(make_create(n, placement=Placement(never=("eu",))))).name
        await tasks.CancelTask(pb.CancelTaskRequest(name=new, request_id=make_request_id(90 + n)))
    monkeypatch.setattr("federation.server.task.lists.MAX_SCANNED", 2)

    async def check(state: str, *absent: str) -> None:
        await wait_for_state(tasks, old, state)
        for text in (f"state = {state}", "labels.a = b", "display_name = old AND region = eu"):
            assert await names(tasks, filter=text, page_size=1) == ["old"], text
        for other in absent:
            assert await names(tasks, filter=f"state = {other}") == []

    await check("RUNNING", "PENDING", "FAILED")
    await eu.end(old, Outcome.FAILED, failure=FailureClass.USER)
    await check("FAILED", "RUNNING")
    await tasks.RetryTask(pb.RetryTaskRequest(name=old, request_id=make_request_id(99)))
    await check("RUNNING", "FAILED")


@pytest.mark.parametrize(
    "text",
    [
        " AND ".join(f"state != {state}" for state in TaskState if state is not TaskState.RUNNING),
        "state != PENDING",
        "labels.a = b",
        "display_name = old",
        "user = bob AND finished = false",
        "priority != normal",
    ],
)
async def test_a_filter_does_not_scan_the_waiting_tasks(
    harness: FederationHarness,
    replica: Application,
    tasks: TaskServiceStub,
    eu: FakeRegion,
    monkeypatch: pytest.MonkeyPatch,
    text: str,
) -> None:
    bob = harness.tasks(replica.address, "project/demo/bob")
    request = make_create(1, name="old", labels={"a": "b"}, priority=Priority.OPPORTUNISTIC)
    await wait_for_state(tasks, (await bob.CreateTask(request)).name, "RUNNING")
    for n in range(2, 6):
        await tasks.CreateTask(make_create(n, placement=Placement(never=("eu",))))
    monkeypatch.setattr("federation.server.task.lists.MAX_SCANNED", 2)

    assert await names(tasks, filter=text, page_size=1) == ["old"]


@pytest.mark.parametrize("max_sorted", [0, 1_000])
async def test_filtered_pages_merge_live_tasks_arrays_and_finished_tasks(
    tasks: TaskServiceStub, monkeypatch: pytest.MonkeyPatch, max_sorted: int
) -> None:
    monkeypatch.setattr("federation.server.task.reader.MAX_SORTED", max_sorted)
    for n in range(1, 13):
        labels = {"a": "c" if n % 4 == 0 else "b"}
        request = make_create(n, name=f"t{n}", labels=labels, array=2 if n in (4, 5) else 0)
        name = (await tasks.CreateTask(request)).name
        if n % 3 == 0:
            cancel = pb.CancelTaskRequest(name=name, request_id=make_request_id(90 + n))
            await tasks.CancelTask(cancel)
    expected = {
        "labels.a = b": [11, 10, 9, 7, 6, 5, 3, 2, 1],
        "labels.a = b AND state != CANCELLED": [11, 10, 7, 5, 2, 1],
        "labels.a = c AND user = ann": [12, 8, 4],
        "finished != false": [12, 9, 6, 3],
        "state = PENDING AND state = CANCELLED": [],
    }
    for text, numbers in expected.items():
        request_page = pb.ListTasksRequest(parent=PARENT, filter=text, page_size=2)
        listed = []
        while True:
            page = await tasks.ListTasks(request_page)
            listed += [task.spec.name for task in page.tasks]
            request_page.page_token = page.next_page_token
            if not page.next_page_token:
                break
        assert listed == [f"t{n}" for n in numbers], text
