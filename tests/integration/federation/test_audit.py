"""The audit log of a replica: who did what, who was refused, and what if an entry is changed."""

import asyncio
import sqlite3
from itertools import islice
from typing import Any

import grpc.aio
import pytest

from federation.app import Application
from intertie.api.federation.v1 import audit_service_pb2 as pb
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1.audit_service_pb2_grpc import AuditServiceStub
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.audit.entry import AUDIT, AuditEntry, Kind, Wanted, settled
from intertie.audit.export import ExportHeader
from intertie.audit.verify import Report, Verifier
from intertie.errors import IntertieError, Reason
from intertie.sdk.audit.client import AuditClient
from intertie.sdk.connection import Endpoint
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import Place, make_create, make_request_id, reason_of
from tests.support.waiting import eventually

ADMIN = "admin/root"
ANN = "spiffe://intertie.example/project/demo/ann"


def auditor(place: Place, address: str, identity: str = ADMIN) -> AuditClient:
    domain = place.pki.trust_domain
    return AuditClient(
        Endpoint(
            target=address,
            server_name=f"federation.{domain}",
            identity=place.pki.directory(identity),
            trust_domain=domain,
        )
    )


async def entries(place: Place, replica: Application, **wanted: Any) -> list[AuditEntry]:
    async with auditor(place, replica.address) as client:
        return settled([entry async for entry in client.list_entries(Wanted(**wanted))])


async def verified(place: Place, replica: Application) -> Report:
    async with auditor(place, replica.address) as client:
        parts = aiter(client.export())
        header = await anext(parts)
        assert isinstance(header, ExportHeader)
        verifier = Verifier(header.heads)
        async for event in parts:
            assert not isinstance(event, ExportHeader)
            verifier.add(event)
    return verifier.finish()


async def test_an_act_is_recorded_with_who_what_why_and_outcome(
    place: Place,
    replica: Application,
    eu: FakeRegion,
) -> None:
    regions = RegionServiceStub(place.channel(replica.address, ADMIN))
    cordon = region_pb.CordonRegionRequest(
        name="regions/eu", reason="new switches", request_id=make_request_id(1)
    )
    cordon.until.FromSeconds(3600)
    await regions.CordonRegion(cordon)

    async def told() -> bool:
        acts = await entries(place, replica, kinds=frozenset({Kind.ACT, Kind.OUTCOME}))
        return [(act.act, act.outcome) for act in acts] == [("RegionService/CordonRegion", "OK")]

    await eventually(told)
    (act,) = await entries(place, replica, subject="regions/eu", kinds=frozenset({Kind.ACT}))
    assert act.actor == "spiffe://intertie.example/admin/root"
    assert (act.subject, act.reason) == ("regions/eu", "new switches")
    assert act.details == '{"until": "3600s"}'


async def test_an_act_that_fails_says_why(
    place: Place,
    replica: Application,
) -> None:
    regions = RegionServiceStub(place.channel(replica.address, ADMIN))
    remove = region_pb.RemoveRegionRequest(
        name="regions/nowhere", reason="a test", request_id=make_request_id(1)
    )
    assert await reason_of(regions.RemoveRegion(remove)) is Reason.NOT_FOUND

    async def told() -> bool:
        return [act.outcome for act in await entries(place, replica)] == ["NOT_FOUND"]

    await eventually(told)


async def test_refused_calls_are_counted_and_not_written_one_by_one(
    place: Place,
    replica: Application,
) -> None:
    regions = RegionServiceStub(place.channel(replica.address))
    request = region_pb.CordonRegionRequest(name="regions/eu", reason="mine now")
    for _ in range(20):
        assert await reason_of(regions.CordonRegion(request)) is Reason.PERMISSION_DENIED

    async def told() -> bool:
        found = await entries(place, replica, kinds=frozenset({Kind.REFUSED}))
        assert {(e.actor, e.act, e.outcome) for e in found} <= {
            (ANN, "RegionService/CordonRegion", "PERMISSION_DENIED")
        }
        assert len(found) <= 3
        return sum(entry.count for entry in found) == 20

    await eventually(told)


async def test_a_change_in_the_database_is_found_and_named(
    place: Place,
    replica: Application,
    tasks: TaskServiceStub,
) -> None:
    made = [await tasks.CreateTask(make_create(n)) for n in range(1, 30)]
    assert (await verified(place, replica)).findings == []
    shard = int(made[0].name.rpartition("/")[2][:2], 16)
    await asyncio.to_thread(_alter, place.state / "store.sqlite", shard)
    (found,) = (await verified(place, replica)).findings
    assert (found.shard, found.seq, found.what) == (shard, 1, "is not as it was written")


def _alter(path: Any, shard: int) -> None:
    with sqlite3.connect(path) as database:
        (body,) = database.execute(
            "SELECT body FROM events WHERE shard = ? AND seq = 1", (shard,)
        ).fetchone()
        database.execute(
            "UPDATE events SET body = ? WHERE shard = ? AND seq = 1",
            (body.replace(b"PENDING", b"RUNNING"), shard),
        )
    database.close()


async def test_a_killed_replica_goes_on_with_its_chains(
    place: Place,
) -> None:
    process, address = await place.spawn()
    tasks = place.tasks(address)
    calls = [asyncio.ensure_future(_created(tasks, make_create(n))) for n in range(1, 200)]
    for acknowledged in islice(asyncio.as_completed(calls), 41):
        await acknowledged
    process.kill()
    acked = sum(await asyncio.gather(*calls))
    await process.wait()
    replica = await place.start()
    await place.tasks(replica.address).CreateTask(make_create(1_000))
    report = await verified(place, replica)
    assert report.findings == []
    assert report.entries > acked > 40


async def _created(tasks: TaskServiceStub, request: Any) -> bool:
    """Whether a submission was acknowledged."""
    try:
        await tasks.CreateTask(request)
    except grpc.aio.AioRpcError:
        return False
    return True


async def test_a_region_and_the_federation_tell_each_other_where_their_logs_stand(
    place: Place, replica: Application, eu: FakeRegion
) -> None:
    stub = AuditServiceStub(place.channel(replica.address, "eu:scheduler"))
    head = pb.LogHead(shard=AUDIT, seq=7, link="ab" * 32)
    answer = await stub.ExchangeHeads(pb.ExchangeHeadsRequest(head=head))
    (entry,) = await entries(place, replica, kinds=frozenset({Kind.TOLD}))
    assert (entry.subject, entry.heads[0].seq, entry.heads[0].link) == ("regions/eu", 7, "ab" * 32)
    assert answer.head.seq >= entry.seq


async def test_only_administrators_read_it(place: Place, replica: Application) -> None:
    async with auditor(place, replica.address, "project/demo/ann") as client:
        with pytest.raises(IntertieError) as refused:
            [entry async for entry in client.list_entries(Wanted())]
    assert refused.value.reason is Reason.PERMISSION_DENIED
