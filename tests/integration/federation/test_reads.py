"""Reads: lists, filters, tokens, watches, and who may see what."""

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
from tests.support.fakes.region_client import FakeRegion
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.federation_harness import (
    Place,
    make_create,
    make_request_id,
    reason_of,
    refusal_of,
)
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

PARENT = "projects/demo"


async def names(tasks: TaskServiceStub, **more: Any) -> list[str]:
    listed = await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, **more))
    return [task.spec.name for task in listed.tasks]


async def test_lists_show_the_newest_first_whether_live_or_done(
    tasks: TaskServiceStub,
) -> None:
    made = [await tasks.CreateTask(make_create(n, name=f"t{n}")) for n in range(6)]
    for n in (0, 2, 4):
        request = pb.CancelTaskRequest(name=made[n].name, request_id=make_request_id(90 + n))
        await tasks.CancelTask(request)
    assert await names(tasks) == ["t5", "t4", "t3", "t2", "t1", "t0"]
    assert await names(tasks, filter="state = CANCELLED") == ["t4", "t2", "t0"]
    assert await names(tasks, filter='state != "CANCELLED"') == ["t5", "t3", "t1"]


async def test_pages_follow_each_other_without_gap_or_repeat(
    tasks: TaskServiceStub,
) -> None:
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


async def test_filters_join_labels_names_and_states(
    tasks: TaskServiceStub,
) -> None:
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
        ("state > PENDING", "'>' is not served"),
        ("state = PENDING OR state = FAILED", "expected AND"),
        ("state =", "not complete"),
        ("(state = PENDING)", "'(' is not served"),
    ],
    ids=["field", "value", "operator", "or", "short", "parenthesis"],
)
async def test_a_filter_beyond_what_is_served_is_refused_by_its_place(
    tasks: TaskServiceStub, text: str, part: str
) -> None:
    refused = await refusal_of(tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, filter=text)))
    assert refused.reason is Reason.INVALID_FIELD
    assert part in str(refused)
    assert "at character" in str(refused)


async def test_a_page_token_works_for_the_same_question_only(
    tasks: TaskServiceStub,
) -> None:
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


async def test_runs_and_events_are_read_by_name(
    tasks: TaskServiceStub,
    eu: FakeRegion,
) -> None:
    made = await tasks.CreateTask(make_create())
    await eu.run_of(made.name)

    async def running() -> Any:
        run = await tasks.GetRun(pb.GetRunRequest(name=f"{made.name}/runs/1"))
        return run if run.state == states_pb2.RUN_STATE_RUNNING else None

    async def begun() -> bool:
        return bool((await tasks.ListRuns(pb.ListRunsRequest(parent=made.name))).runs)

    await eventually(begun)
    run = await eventually(running)
    assert (run.region, run.node) == ("eu", "n1")
    assert await reason_of(tasks.GetRun(pb.GetRunRequest(name=f"{made.name}/runs/2"))) is (
        Reason.NOT_FOUND
    )
    seen = []
    token = ""
    while True:
        page = await tasks.ListTaskEvents(
            pb.ListTaskEventsRequest(parent=made.name, page_size=1, page_token=token)
        )
        seen += [event.reason for event in page.events]
        token = page.next_page_token
        if not token:
            break
    assert seen == ["SUBMITTED", "ASSIGNED", "QUEUED", "RUNNING"]


# --- watching -------------------------------------------------------------------------------------


async def events_of(stream: Any, count: int) -> tuple[list[str], str]:
    """The first changes of a watch as `task:reason`, and the token after them."""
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


async def test_a_watch_shows_each_change_with_the_present_state(
    tasks: TaskServiceStub,
) -> None:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT))
    first: asyncio.Task[Any] = asyncio.ensure_future(anext(aiter(stream)))
    made = await tasks.CreateTask(make_create())

    async def came() -> bool:
        if not first.done():
            await tasks.CreateTask(make_create(2))
        return first.done()

    await eventually(came)
    response = first.result()
    assert response.events[0].reason == "SUBMITTED"
    assert response.tasks[0].state == states_pb2.TASK_STATE_PENDING
    assert response.tasks[0].name in {made.name, response.events[0].task}
    stream.cancel()


async def test_a_watch_that_resumes_misses_nothing_and_repeats_nothing(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    await tasks.CreateTask(make_create(0))
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, tasks=[], send_initial=True))
    first = await anext(aiter(stream))
    token = first.resume_token
    stream.cancel()
    made = [(await tasks.CreateTask(make_create(n))).name for n in range(1, 30)]
    seen: list[str] = []
    while len(seen) < 29:
        resumed = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
        more, token = await events_of(resumed, min(7, 29 - len(seen)))
        seen += more
    assert sorted(seen) == sorted(f"{name}:SUBMITTED" for name in made)


async def token_of_now(tasks: TaskServiceStub) -> str:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    return (await events_of(stream, 0))[1]


async def test_a_resumed_watch_sees_both_a_persons_change_and_a_run_update_that_came_at_once(
    tasks: TaskServiceStub,
    eu: FakeRegion,
) -> None:
    one, other = [(await tasks.CreateTask(make_create(n))).name for n in range(2)]

    async def both_run() -> bool:
        return len(await names(tasks, filter="state = RUNNING")) == 2

    for name in (one, other):
        await eu.run_of(name)
    await eventually(both_run)
    resume = pb.WatchTasksRequest(parent=PARENT, resume_token=await token_of_now(tasks))
    cancel = pb.CancelTaskRequest(name=one, request_id=make_request_id(9))
    await asyncio.gather(tasks.CancelTask(cancel), eu.end(other))
    seen, _ = await events_of(tasks.WatchTasks(resume), 3)
    assert sorted(seen) == sorted([f"{one}:CANCEL", f"{one}:CANCELLED", f"{other}:SUCCEEDED"])


async def test_a_watch_sees_an_end_that_was_committed_and_never_published(
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    made = await tasks.CreateTask(make_create())
    watch = pb.WatchTasksRequest(parent=PARENT, resume_token=await token_of_now(tasks))
    stream = tasks.WatchTasks(watch)
    assert replica._commit_loop is not None
    store = replica._commit_loop.store = FaultyStore(replica._commit_loop.store)
    store.inject(Fault.FAIL_AFTER)
    cancel = pb.CancelTaskRequest(name=made.name, request_id=make_request_id(9))
    assert await reason_of(tasks.CancelTask(cancel)) is Reason.STORE_UNAVAILABLE
    assert (await events_of(stream, 1))[0] == [f"{made.name}:CANCEL"]


async def test_a_reload_wakes_watchers_before_their_heartbeat(
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    assert replica._commit_loop is not None
    store = replica._commit_loop.store = FaultyStore(replica._commit_loop.store)
    watcher = asyncio.create_task(replica._event_feed.wait(2 * WAIT_TIMEOUT_S))
    store.inject(Fault.FAIL_AFTER)
    assert await reason_of(tasks.CreateTask(make_create())) is Reason.STORE_UNAVAILABLE
    await eventually(watcher.done, what="the watcher wakes")


async def test_a_watch_resumes_after_a_restart_of_the_replica(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    token = (await anext(aiter(stream))).resume_token
    stream.cancel()
    made = [(await tasks.CreateTask(make_create(n))).name for n in range(5)]
    await replica.stop()
    second = await place.start()
    again = place.tasks(second.address)
    resumed = again.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
    seen, _ = await events_of(resumed, 5)
    assert sorted(seen) == sorted(f"{name}:SUBMITTED" for name in made)


async def test_a_watch_of_one_task_sends_its_state_first_and_then_only_its_changes(
    tasks: TaskServiceStub,
) -> None:
    made = await tasks.CreateTask(make_create(1))
    await tasks.CreateTask(make_create(2))
    stream = tasks.WatchTasks(
        pb.WatchTasksRequest(parent=PARENT, tasks=[made.name], send_initial=True)
    )
    responses: AsyncIterator[Any] = aiter(stream)
    first = await anext(responses)
    assert [task.name for task in first.tasks] == [made.name]
    await tasks.CreateTask(make_create(3))
    await tasks.CancelTask(pb.CancelTaskRequest(name=made.name, request_id=make_request_id(9)))
    second = await anext(responses)
    assert [event.reason for event in second.events] == ["CANCEL"]
    assert second.tasks[0].state == states_pb2.TASK_STATE_CANCELLED
    stream.cancel()


async def test_a_watch_token_is_bound_to_what_is_watched(
    tasks: TaskServiceStub,
) -> None:
    made = await tasks.CreateTask(make_create(1))
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, send_initial=True))
    token = (await anext(aiter(stream))).resume_token
    stream.cancel()
    other = pb.WatchTasksRequest(parent=PARENT, tasks=[made.name], resume_token=token)
    assert await reason_of(tasks.WatchTasks(other)) is Reason.TOKEN_INVALID
    altered = pb.WatchTasksRequest(parent=PARENT, resume_token=token[:-3] + "AAA")
    assert await reason_of(tasks.WatchTasks(altered)) is Reason.TOKEN_INVALID


# --- who may --------------------------------------------------------------------------------------


async def test_another_projects_task_is_invisible_in_every_call(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    made = await tasks.CreateTask(make_create())
    eve = place.tasks(replica.address, "project/other/eve")
    name = made.name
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
async def test_roles_that_have_no_business_with_tasks_are_refused(
    place: Place, replica: Application, identity: str
) -> None:
    stub = place.tasks(replica.address, identity)
    assert await reason_of(stub.CreateTask(make_create())) is Reason.PERMISSION_DENIED
    listing = stub.ListTasks(pb.ListTasksRequest(parent=PARENT))
    assert await reason_of(listing) is Reason.PERMISSION_DENIED


async def test_an_admin_reads_every_project_and_submits_in_none(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    made = await tasks.CreateTask(make_create())
    admin = place.tasks(replica.address, "admin/root")
    assert (await admin.GetTask(pb.GetTaskRequest(name=made.name))).name == made.name
    assert await reason_of(admin.CreateTask(make_create(2))) is Reason.PERMISSION_DENIED


async def test_an_operator_reads_its_own_region_only(
    place: Place,
    replica: Application,
    eu: FakeRegion,
) -> None:
    stub = RegionServiceStub(place.channel(replica.address, "us:operator/joe"))
    request = region_service_pb2.GetRegionRequest(name="regions/eu")
    assert await reason_of(stub.GetRegion(request)) is Reason.PERMISSION_DENIED


async def test_a_call_without_a_known_task_or_with_a_broken_name_says_which(
    tasks: TaskServiceStub,
) -> None:
    missing = f"{PARENT}/tasks/01-00000000-0000-7000-8000-000000000000"
    assert await reason_of(tasks.GetTask(pb.GetTaskRequest(name=missing))) is Reason.NOT_FOUND
    broken = pb.GetTaskRequest(name=f"{PARENT}/tasks/ff-x")
    assert await reason_of(tasks.GetTask(broken)) is Reason.INVALID_FIELD
    other_shard = f"{PARENT}/tasks/ff-00000000-0000-7000-8000-000000000000"
    assert await reason_of(tasks.GetTask(pb.GetTaskRequest(name=other_shard))) is Reason.NOT_FOUND


# --- large tasks ----------------------------------------------------------------------------------

STOCK_BYTES = 4 << 20
"""What a client of gRPC takes unless it is told otherwise."""


async def large_tasks(
    tasks: TaskServiceStub,
) -> list[str]:
    """More of them than such a message holds."""
    requests = [make_create(n) for n in range(24)]
    for request in requests:
        request.spec.run.env.update({"A": "a" * 100_000, "B": "b" * 100_000})
    return sorted([(await tasks.CreateTask(request)).name for request in requests])


async def test_pages_of_large_tasks_end_early_and_leave_none_out(
    tasks: TaskServiceStub,
) -> None:
    made = await large_tasks(tasks)
    pages = [await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT))]
    while token := pages[-1].next_page_token:
        pages.append(await tasks.ListTasks(pb.ListTasksRequest(parent=PARENT, page_token=token)))
    assert max(page.ByteSize() for page in pages) < STOCK_BYTES
    assert sorted(task.name for page in pages for task in page.tasks) == made


async def test_a_watch_of_large_tasks_may_be_resumed_after_each_part(
    tasks: TaskServiceStub,
) -> None:
    token = await token_of_now(tasks)
    made = await large_tasks(tasks)
    seen: list[str] = []
    while len(seen) < len(made):
        resumed = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, resume_token=token))
        part, token = await events_of(resumed, 1)
        assert len(part) < len(made)
        seen += part
    assert sorted(seen) == [f"{name}:SUBMITTED" for name in made]


async def test_a_watch_gives_its_first_token_when_all_large_tasks_are_told(
    tasks: TaskServiceStub,
) -> None:
    made = await large_tasks(tasks)
    stream = tasks.WatchTasks(pb.WatchTasksRequest(parent=PARENT, tasks=made, send_initial=True))
    seen: list[str] = []
    async for part in stream:
        assert part.ByteSize() < STOCK_BYTES
        seen += [task.name for task in part.tasks]
        if part.resume_token:
            break
    stream.cancel()
    assert seen == made


async def test_a_spec_that_no_link_could_carry_is_refused(
    tasks: TaskServiceStub,
) -> None:
    request = make_create()  # JSON takes six bytes for each of these
    request.spec.run.env.update({"A": "\1" * 125_000, "B": "\1" * 125_000})
    request.spec.run.command.append("\1" * 125_000)
    assert "the limit is 2097152" in (await refusal_of(tasks.CreateTask(request))).message
