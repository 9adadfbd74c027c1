"""The SDK client over unreliable connections: nothing is lost, duplicated or reordered."""

import asyncio
import hashlib
from collections.abc import Iterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.formats.specfile import spec_from_dict
from intertie.model.spec import FileRef, Placement, Residency, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Plan
from intertie.sdk.calls.packing import pack
from intertie.sdk.calls.upload import Progress, Uploader
from intertie.sdk.client import Client
from intertie.sdk.connection import Timeouts
from intertie.sdk.sync import SyncClient
from tests.support.cli_harness import CliHarness
from tests.support.fault_proxy import FaultProxy
from tests.support.pki import Forgery
from tests.support.waiting import WAIT_TIMEOUT_S, eventually


def spec(name: str) -> TaskSpec:
    return TaskSpec(name=name, run=RunSpec(command=("true",)))


async def task_names(client: Client, name: str) -> list[str]:
    return [str(task.name) async for task in client.list_tasks(f'display_name = "{name}"')]


@pytest.fixture
def proxy(harness: CliHarness) -> Iterator[FaultProxy]:
    """A fault-injecting proxy in front of the federation, on the servers' event loop."""
    proxy = FaultProxy(harness.port)
    harness.background.run(proxy.open())
    yield proxy
    harness.background.run(proxy.disconnect())


def proxied_client(harness: CliHarness, proxy: FaultProxy, **options: Any) -> Client:
    """Return a client that connects through the proxy."""
    direct = harness.contexts().get("test").federation()
    options.setdefault("timeouts", Timeouts(retry_s=15.0, stream_s=20.0))
    return Client(replace(direct, target=proxy.endpoint), **options)


async def test_create_retry_after_lost_response_returns_same_task(
    harness: CliHarness, proxy: FaultProxy
) -> None:
    retried: list[IntertieError] = []
    async with (
        proxied_client(harness, proxy, on_retry=retried.append) as client,
        harness.client() as direct,
    ):
        await client.validate_task(spec("warm-up"))
        proxy.muted = True
        creating = asyncio.create_task(client.create_task(spec("answer-lost")))
        await eventually(lambda: task_names(direct, "answer-lost"))
        await asyncio.to_thread(harness.background.run, proxy.disconnect())
        proxy.muted = False
        await asyncio.to_thread(harness.background.run, proxy.open())
        task = await creating
        assert await task_names(direct, "answer-lost") == [str(task.name)]
        assert retried
        assert retried[0].entry.code == "UNAVAILABLE"


async def test_small_files_travel_with_their_submission(
    harness: CliHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "main.py").write_text("print('one round trip')")
    task_spec = TaskSpec(name="small", run=RunSpec(command=("true",), workdir="."))
    methods: list[str] = []
    plans: list[Plan] = []
    async with harness.client() as client:
        unary = client.connection.unary

        async def recorded(stub: Any, method: str, request: object) -> Any:
            methods.append(method)
            return await unary(stub, method, request)

        monkeypatch.setattr(client.connection, "unary", recorded)
        create = partial(client.create_task, request_id=str(UUID(int=77)))
        task = await create(task_spec, base=tmp_path, on_plan=plans.append)

        assert methods == ["GetProjectTrust", "SubmitTask"]
        assert [verdict.region for verdict in plans[0].verdicts] == ["eu"]
        packed = pack(task_spec, tmp_path)
        assert await client.upload(packed) == 0
        assert (await create(packed.spec)).name == task.name, "CreateTask repeats SubmitTask"

        methods.clear()
        await client.link_pipeline([changed(task_spec, residency=Residency(within=("DE",)))])
        assert "GetProjectTrust" in methods, "a payload for a gateway needs the current residency"


async def test_watch_delivers_each_change_once_across_disconnects(
    harness: CliHarness, proxy: FaultProxy
) -> None:
    async with proxied_client(harness, proxy) as client, harness.client() as direct:
        task = await direct.create_task(spec("watched-over-cuts"))
        name = str(task.name)
        seen: list[TaskState] = []
        watching = client.watch_tasks([name], send_initial=True)
        async with aclosing(watching) as batches:
            first = await anext(batches)
            assert [str(task.name) for task in first.tasks] == [name]
            await asyncio.to_thread(harness.background.run, proxy.disconnect())
            await asyncio.to_thread(harness.end, name)
            await eventually(lambda: _is_final(direct, name))
            await asyncio.to_thread(harness.background.run, proxy.open())
            states = [task.state for task in first.tasks]
            async for batch in batches:
                seen += [event.after for event in batch.events]
                states += [task.state for task in batch.tasks]
                if states[-1] is TaskState.SUCCEEDED:
                    break
        events = [event.after async for event in direct.list_task_events(name)]
        assert seen == events[-len(seen) :]
        assert seen[-1] is TaskState.SUCCEEDED


async def _is_final(client: Client, name: str) -> bool:
    return (await client.get_task(name)).is_final


async def test_wait_survives_federation_restart(harness: CliHarness) -> None:
    async with harness.client() as client:
        task = await client.create_task(spec("over-a-restart"))
        name = str(task.name)
        await asyncio.to_thread(harness.wait_for_run, name)
        waiting = asyncio.create_task(client.wait(name))
        await eventually(lambda: _is_running(client, name))
        await asyncio.to_thread(harness.stop)
        await asyncio.to_thread(harness.start)
        await asyncio.to_thread(harness.attach)
        await asyncio.to_thread(harness.end, name)
        assert (await asyncio.wait_for(waiting, WAIT_TIMEOUT_S)).state is TaskState.SUCCEEDED


async def _is_running(client: Client, name: str) -> bool:
    return (await client.get_task(name)).state is TaskState.RUNNING


async def test_followed_log_resumes_at_next_byte_after_disconnect(
    harness: CliHarness, proxy: FaultProxy
) -> None:
    async with proxied_client(harness, proxy) as client:
        name = str((await client.create_task(spec("log-over-cuts"))).name)
        await asyncio.to_thread(harness.wait_for_run, name)
        data = bytes(range(256)) * 4000
        harness.write(name, "stdout", data[:300_000])
        got = bytearray()
        async with aclosing(client.follow_logs(name, ["stdout"])) as chunks:
            async for chunk in chunks:
                assert chunk.offset == len(got)
                got += chunk.data
                if len(got) == 300_000:
                    await asyncio.to_thread(harness.background.run, proxy.disconnect())
                    harness.write(name, "stdout", data)
                    await asyncio.to_thread(harness.end, name)
                    await asyncio.to_thread(harness.background.run, proxy.open())
        assert bytes(got) == data


async def test_upload_resumes_after_disconnect_and_skips_existing_blobs(
    harness: CliHarness, proxy: FaultProxy, tmp_path: Path
) -> None:
    file = tmp_path / "weights.bin"
    file.write_bytes(hashlib.sha256(b"seed").digest() * 250_000)
    digest = hashlib.sha256(file.read_bytes()).hexdigest()
    ref = FileRef(path="weights.bin", sha256=digest, size=file.stat().st_size)
    cut = False
    async with proxied_client(harness, proxy) as client:

        def on_progress(progress: Progress) -> None:
            nonlocal cut
            if not cut and progress.done > 2_000_000:
                cut = True
                harness.background.run(proxy.disconnect())
                harness.background.run(proxy.open())

        uploader = Uploader(client.connection, on_progress)
        assert await uploader.upload({ref: file}) == ref.size
        assert cut
        assert await Uploader(client.connection).upload({ref: file}) == 0


async def test_upload_reports_file_modified_during_upload(
    harness: CliHarness, tmp_path: Path
) -> None:
    file = tmp_path / "data.bin"
    file.write_bytes(b"what was hashed")
    ref = FileRef(path="data.bin", sha256=hashlib.sha256(b"else").hexdigest(), size=15)
    async with harness.client() as client:
        with pytest.raises(IntertieError, match=r"data\.bin changed while") as caught:
            await Uploader(client.connection).upload({ref: file})
        assert caught.value.reason is Reason.DIGEST_MISMATCH


async def test_batch_create_is_ordered_and_idempotent(harness: CliHarness) -> None:
    nowhere = Placement(only=("mars",))
    specs = [changed(spec(f"batch-{n}"), placement=nowhere) for n in range(1_100)]
    ids = [f"00000000-0000-7000-8000-{n:012x}" for n in range(1_100)]
    async with harness.client() as client:
        first = await client.create_tasks(specs, request_ids=ids)
        again = await client.create_tasks(specs, request_ids=ids)
        assert [created.task for created in first] == [created.task for created in again]
        assert len({created.task for created in first}) == 1_100
        task = await client.get_task(first[777].task)
        assert task.spec is not None
        assert task.spec.name == "batch-777"


async def test_invalid_batch_item_fails_alone(harness: CliHarness) -> None:
    bad = changed(spec("bad-item"), array=-1)
    async with harness.client() as client:
        good, refused = await client.create_tasks([spec("good-item"), bad])
        assert good.task
        assert refused.error is not None
        assert refused.error.fields[0].field == "array"


async def test_request_ids_are_time_ordered(harness: CliHarness) -> None:
    async with harness.client() as client:
        tasks = [await client.create_task(spec("in-order")) for _ in range(3)]
    ids = [task.request_id for task in tasks]
    assert ids == sorted(ids)
    assert all(id_[14] == "7" for id_ in ids)


async def test_request_id_reused_with_other_spec_is_conflict(harness: CliHarness) -> None:
    id_ = "00000000-0000-7000-8000-aaaaaaaaaaaa"
    async with harness.client() as client:
        task = await client.create_task(spec("once"), request_id=id_)
        assert (await client.create_task(spec("once"), request_id=id_)).name == task.name
        with pytest.raises(IntertieError) as caught:
            await client.create_task(spec("other"), request_id=id_)
        assert caught.value.reason is Reason.REQUEST_ID_REUSED


async def test_unreachable_server_raises_after_retry_timeout(harness: CliHarness) -> None:
    endpoint = replace(harness.contexts().get("test").federation(), target="127.0.0.1:1")
    async with Client(endpoint, timeouts=Timeouts(retry_s=0.3)) as client:
        with pytest.raises(IntertieError) as caught:
            await client.get_region("eu")
    assert caught.value.reason is Reason.UNREACHABLE
    assert "Check the address" in caught.value.remedy


async def test_expired_certificate_is_reported_before_any_call(harness: CliHarness) -> None:
    uri = f"spiffe://{harness.pki.trust_domain}/project/demo/old"
    path = harness.pki.forge(Forgery([uri], starts_in_ms=-7_200_000, expires_in_ms=-3_600_000))
    endpoint = replace(harness.contexts().get("test").federation(), identity=path)
    with pytest.raises(IntertieError) as caught:
        Client(endpoint)
    assert caught.value.reason is Reason.CERTIFICATE_EXPIRED
    assert str(path) in caught.value.message


def test_sync_client_supports_full_task_lifecycle(harness: CliHarness, tmp_path: Path) -> None:
    endpoint = harness.contexts().get("test").federation()
    with SyncClient(endpoint) as client:
        task = client.create_task(spec_from_dict({"name": "sync", "run": {"command": ["true"]}}))
        name = str(task.name)
        assert client.project == "demo"
        assert name in [str(listed.name) for listed in client.list_tasks()]
        harness.wait_for_run(name)
        harness.write(name, "stdout", b"in sync\n")
        harness.end(name, outputs={"o.txt": b"out"})
        assert client.wait(name).state is TaskState.SUCCEEDED
        assert b"".join(client.logs(name)) == b"in sync\n"
        (output,) = client.list_outputs(name)
        assert client.download_output(name, output, tmp_path).read_bytes() == b"out"
        with pytest.raises(IntertieError):
            client.get_task("projects/demo/tasks/00-00000000-0000-7000-8000-000000000000")


async def test_empty_entry_range_yields_nothing(harness: CliHarness) -> None:
    async with harness.client("billing/acme") as client:
        entries = client.metering.entries(harness.log.origin, 7, 7)
        assert [batch async for batch in entries] == []
