"""MeteringService on a real replica: mirroring, cosigning, receipts and statements."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import task_service_pb2
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.clock import SystemClock
from intertie.billing.metering.dsse import StatementKey, open_envelope
from intertie.billing.metering.grant import SignedGrant, parse_grant, verify_grant
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.log.checkpoint import LogCheckpoint, add_lines, sign
from intertie.billing.metering.log.merkle import (
    CompactRange,
    consistency_proof,
    leaf_hash,
)
from intertie.billing.metering.log.note import Note, Signer
from intertie.billing.metering.log.receipt import check_receipt
from intertie.billing.metering.log.rotation import sign_rotation
from intertie.billing.metering.log.trust import open_checkpoint, parse_trust
from intertie.billing.metering.observation import with_tolerance
from intertie.errors import Reason
from intertie.model.states import Outcome, Party
from regional.domain import metering_records
from regional.domain.metering_records import MeteredRunKey, Span
from serverlib.metering.witness import SIZE_TYPE, build_request
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import FederationHarness, make_create, refusal_of
from tests.support.metering import nodes_of
from tests.support.waiting import eventually

ORIGIN = "intertie.example/region/eu/metering"
HOUR_MS = 3_600_000


@dataclass
class Log:
    """A region's log in memory, signed with a real key."""

    signer: Signer = field(default_factory=lambda: Signer.from_seed(ORIGIN, b"\7" * 32))
    leaves: list[bytes] = field(default_factory=list)

    def add(self, *bodies: metering_records.Body) -> None:
        for body in bodies:
            seq = len(self.leaves)
            salt = f"{seq:032x}"
            self.leaves.append(
                metering_records.seal(dict(body), seq=seq, recorded_ms=HOUR_MS, salt=salt)
            )

    def add_heartbeats(self, count: int) -> None:
        done = len(self.leaves)
        self.add(*(metering_records.heartbeat("eu", done + n) for n in range(1, count + 1)))

    def hashes(self, size: int) -> list[bytes]:
        return [leaf_hash(leaf) for leaf in self.leaves[:size]]

    def signed(self, size: int | None = None) -> bytes:
        size = len(self.leaves) if size is None else size
        root = CompactRange().extend(self.hashes(size)).root()
        return sign(LogCheckpoint(ORIGIN, size, root), self.signer)

    def request(self, old: int, size: int | None = None) -> bytes:
        size = len(self.leaves) if size is None else size
        proof = consistency_proof(nodes_of(self.hashes(size)), old, size)
        return build_request(old, proof, self.signed(size))


@pytest.fixture
def log() -> Log:
    return Log()


@pytest.fixture
async def eu(harness: FederationHarness, replica: Application, log: Log) -> FakeRegion:
    """A region that has registered its log key."""
    region: FakeRegion = harness.region(replica.address, log_vkey=log.signer.key.vkey)
    await region.attach()
    return region


@pytest.fixture
def scheduler(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> MeteringServiceStub:
    return MeteringServiceStub(harness.channel(replica.address, "eu:scheduler"))


def reader(
    harness: FederationHarness, replica: Application, identity: str = "billing/bob"
) -> MeteringServiceStub:
    return MeteringServiceStub(harness.channel(replica.address, identity))


async def push(
    scheduler: MeteringServiceStub, log: Log, start: int = 0, end: int | None = None
) -> int:
    entries = log.leaves[start:end]
    request = pb.PushEntriesRequest(origin=ORIGIN, start=start, entries=entries)
    return int((await scheduler.PushEntries(request)).mirrored_size)


async def cosign(scheduler: MeteringServiceStub, body: bytes) -> pb.AddLogCheckpointResponse:
    response: pb.AddLogCheckpointResponse = await scheduler.AddLogCheckpoint(
        pb.AddLogCheckpointRequest(body=body)
    )
    return response


async def pull(
    stub: MeteringServiceStub, start: int = 0, end: int = 0
) -> tuple[list[bytes], list[bytes]]:
    request = pb.PullEntriesRequest(origin=ORIGIN, start=start, end=end)
    entries: list[bytes] = []
    hashes: list[bytes] = []
    async for response in stub.PullEntries(request):
        assert response.start == start + len(entries)
        entries += response.entries
        hashes += response.hashes
    return entries, hashes


async def published(stub: MeteringServiceStub) -> Sequence[bytes]:
    response = await stub.GetLogCheckpoint(pb.GetLogCheckpointRequest(origin=ORIGIN))
    return list(response.notes)


async def test_cosigned_log_is_readable_by_billing(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(700)
    assert await push(scheduler, log) == 700
    billing = reader(harness, replica)
    assert await published(billing) == []
    response = await cosign(scheduler, log.request(0))
    assert (response.status, response.content_type) == (200, "text/plain; charset=utf-8")
    note = add_lines(log.signed(), response.body)
    assert await published(billing) == [note]
    trust = parse_trust((await billing.GetTrustFile(pb.GetTrustFileRequest())).trust.decode())
    assert open_checkpoint(note, trust).checkpoint.size == 700
    entries, _ = await pull(billing)
    assert entries == log.leaves
    assert (await pull(billing, 690, 695))[0] == log.leaves[690:695]


async def test_growing_log_is_cosigned_with_consistency_proofs(
    scheduler: MeteringServiceStub, log: Log
) -> None:
    size = 0
    for step in (1, 7, 250, 3, 600):
        log.add_heartbeats(step)
        await push(scheduler, log, size)
        response = await cosign(scheduler, log.request(size))
        assert response.status == 200, response.body
        size = len(log.leaves)
    known = await scheduler.GetWitnessed(pb.GetWitnessedRequest(origin=ORIGIN))
    assert known.mirrored_size == size
    assert LogCheckpoint.parse(Note.parse(known.note).text).size == size


async def test_checkpoint_from_a_stale_size_gets_the_latest_size(
    scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(5)
    await cosign(scheduler, log.request(0))
    log.add_heartbeats(5)
    response = await cosign(scheduler, log.request(3))
    assert (response.status, response.content_type, response.body) == (409, SIZE_TYPE, b"5\n")


def alarms(replica: Application) -> float:
    labels = {"kind": "log_fork"}
    return replica.metrics.registry.get_sample_value("intertie_alarms_total", labels) or 0.0


async def test_forked_log_is_not_cosigned(
    replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(5)
    await cosign(scheduler, log.request(0))
    other = Log()
    other.add(*(metering_records.heartbeat("eu", n) for n in range(10, 19)))
    assert alarms(replica) == 0
    assert (await cosign(scheduler, other.request(5))).status == 422
    assert alarms(replica) == 1


async def test_malformed_or_badly_signed_checkpoint_is_rejected(
    scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(2)
    assert (await cosign(scheduler, b"nonsense")).status == 400
    stranger = Log(Signer.from_seed(ORIGIN, b"\x09" * 32), log.leaves)
    assert (await cosign(scheduler, stranger.request(0))).status == 403


async def test_push_is_idempotent_and_rejects_gaps(
    scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(10)
    assert await push(scheduler, log, 0, 6) == 6
    assert await push(scheduler, log, 0, 6) == 6
    assert await push(scheduler, log, 3) == 10
    gap = pb.PushEntriesRequest(origin=ORIGIN, start=12, entries=[b"x"])
    refused = await refusal_of(scheduler.PushEntries(gap))
    assert refused.reason is Reason.OFFSET_MISMATCH
    assert refused.metadata["expected_offset"] == "10"


async def test_cosigned_entries_cannot_be_replaced(
    replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(10)
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    forged = pb.PushEntriesRequest(origin=ORIGIN, start=4, entries=[b"forged"])
    assert (await refusal_of(scheduler.PushEntries(forged))).reason is Reason.LOG_FORK
    assert alarms(replica) == 1


async def test_uncosigned_entries_can_be_replaced(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(10)
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    lost = Log(log.signer, list(log.leaves))
    lost.add(*(metering_records.heartbeat("eu", n) for n in range(500, 620)))
    await push(scheduler, lost, 10)
    log.add_heartbeats(30)
    assert await push(scheduler, log, 10) == 40
    assert (await cosign(scheduler, log.request(10))).status == 200
    assert (await pull(reader(harness, replica)))[0] == log.leaves


async def test_checkpoint_drops_mirrored_entries_that_do_not_match(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(10)
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    junk = [b"never a leaf"] * 20
    await scheduler.PushEntries(pb.PushEntriesRequest(origin=ORIGIN, start=10, entries=junk))
    log.add_heartbeats(5)
    assert (await cosign(scheduler, log.request(10))).status == 200
    billing = reader(harness, replica)
    assert LogCheckpoint.parse(Note.parse((await published(billing))[0]).text).size == 10
    assert await push(scheduler, log, 10) == 15
    assert LogCheckpoint.parse(Note.parse((await published(billing))[0]).text).size == 15


async def test_entries_that_do_not_match_the_cosigned_root_are_rejected(
    scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(5)
    await cosign(scheduler, log.request(0))
    wrong = pb.PushEntriesRequest(origin=ORIGIN, start=0, entries=[b"x"] * 5)
    assert (await refusal_of(scheduler.PushEntries(wrong))).reason is Reason.LOG_FORK
    assert await push(scheduler, log) == 5


async def test_mirror_and_witness_survive_a_restart(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add_heartbeats(300)
    await push(scheduler, log)
    first = await cosign(scheduler, log.request(0))
    note = add_lines(log.signed(), first.body)
    await replica.stop()
    again = await harness.start()
    stub = reader(harness, again, "eu:scheduler")
    known = await stub.GetWitnessed(pb.GetWitnessedRequest(origin=ORIGIN))
    assert (known.note, known.mirrored_size) == (note, 300)
    log.add_heartbeats(300)
    await push(stub, log, 300)
    assert (await cosign(stub, log.request(300))).status == 200
    assert (await pull(reader(harness, again)))[0] == log.leaves


async def test_region_with_a_different_log_key_is_rejected(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    await eu.detach()
    other = Signer.from_seed(ORIGIN, b"\5" * 32)
    eu.log_vkey = other.key.vkey
    with pytest.raises(Exception, match="different log key"):
        await eu.attach()


# --- access control ---------------------------------------------------------------------------


def usage(project: str, interval: int, *, grant: str = "") -> metering_records.Body:
    key = MeteredRunKey(
        region="eu",
        project=project,
        payer=project,
        principal="p-1",
        task="01-00000000-0000-7000-8000-000000000000",
        run="1-1.1",
        rank=0,
        node="n1",
        grant_sha256=grant or "a" * 64,
    )
    span = Span(interval * 1_000, interval * 1_000 + 1_000, 1_000)
    return metering_records.usage(
        key, span, meter="cpu.held_core_ms", interval=interval, quantity=1_000
    )


async def test_project_sees_its_own_records_and_hashes_of_others(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add(usage("demo", 1), usage("other", 2), metering_records.heartbeat("eu", 1))
    await push(scheduler, log)
    response = await cosign(scheduler, log.request(0))
    note = add_lines(log.signed(), response.body)
    demo = reader(harness, replica, "project/demo/ann")
    entries, hashes = await pull(demo)
    assert entries == [log.leaves[0], b"", log.leaves[2]]
    assert hashes == [b"", leaf_hash(log.leaves[1]), b""]
    receipt = (await demo.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=0))).receipt
    trust = parse_trust((await demo.GetTrustFile(pb.GetTrustFileRequest())).trust.decode())
    checked = check_receipt(receipt, trust)
    assert (checked.record, checked.index) == (log.leaves[0], 0)
    assert checked.opened.signed == note
    refused = await refusal_of(demo.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=1)))
    assert refused.reason is Reason.PERMISSION_DENIED
    early = await refusal_of(demo.GetReceipt(pb.GetReceiptRequest(origin=ORIGIN, seq=3)))
    assert early.reason is Reason.NOT_COSIGNED


async def test_project_named_like_a_region_cannot_see_native_usage(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    log.add(usage("eu", 1))
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    namesake = reader(harness, replica, "project/eu/ann")
    assert await pull(namesake) == ([b""], [leaf_hash(log.leaves[0])])
    refused = await refusal_of(namesake.GetStatement(pb.GetStatementRequest()))
    assert refused.reason is Reason.PERMISSION_DENIED
    assert "name of the region" in refused.message


async def test_region_can_access_only_its_own_log(
    harness: FederationHarness, replica: Application, eu: FakeRegion, log: Log
) -> None:
    log.add_heartbeats(1)
    us = reader(harness, replica, "us:scheduler")
    calls = [
        us.PushEntries(pb.PushEntriesRequest(origin=ORIGIN, entries=log.leaves)),
        us.AddLogCheckpoint(pb.AddLogCheckpointRequest(body=log.request(0))),
        us.GetWitnessed(pb.GetWitnessedRequest(origin=ORIGIN)),
        us.PullEntries(pb.PullEntriesRequest(origin=ORIGIN)),
        reader(harness, replica, "us:operator/joe").GetLogCheckpoint(
            pb.GetLogCheckpointRequest(origin=ORIGIN)
        ),
    ]
    for call in calls:
        assert (await refusal_of(call)).reason is Reason.PERMISSION_DENIED


async def test_grants_are_visible_only_to_billing_and_their_project(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    tasks = harness.tasks(replica.address)
    created = await tasks.CreateTask(make_create())

    async def granted() -> str:
        task = await tasks.GetTask(task_service_pb2.GetTaskRequest(name=created.name))
        return str(task.runs[0].grant_sha256) if task.runs else ""

    cited = await eventually(granted)
    billing = reader(harness, replica)
    keys = (await billing.GetTrustFile(pb.GetTrustFileRequest())).grant_keys.decode()
    public = bytes.fromhex(keys.splitlines()[-1].removeprefix("grant-key "))
    request = pb.GetGrantsRequest(sha256=["0" * 64, cited, cited])
    for who in ("billing/bob", "project/demo/ann"):
        (got,) = (await reader(harness, replica, who).GetGrants(request)).grants
        signed = SignedGrant(got.grant, got.index, tuple(got.proof), got.envelope)
        grant = verify_grant(signed, [StatementKey(public)])
        assert (grant.sha256, grant.task) == (cited, created.name.rpartition("/")[2])
    other = reader(harness, replica, "project/other/bob")
    assert not (await other.GetGrants(request)).grants
    for bad, reason in (
        (["0" * 63], Reason.INVALID_FIELD),
        (["0" * 64] * 1_001, Reason.TOO_LARGE),
    ):
        refused = await refusal_of(billing.GetGrants(pb.GetGrantsRequest(sha256=bad)))
        assert refused.reason is reason


@dataclass
class Granted:
    """A task with its grant, and records that cite it."""

    task: str
    sha256: str

    def usage(self, interval: int, **changes: Any) -> metering_records.Body:
        body = usage("demo", interval, grant=self.sha256) | {"task": self.task} | changes
        name = f"{body['task']}/{body['run']}/0/{interval}"
        return body | {"rid": f"{name}/{body['meter']}"}


@pytest.fixture
async def granted(harness: FederationHarness, replica: Application, eu: FakeRegion) -> Granted:
    tasks = harness.tasks(replica.address)
    created = await tasks.CreateTask(make_create())

    async def cited() -> str:
        task = await tasks.GetTask(task_service_pb2.GetTaskRequest(name=created.name))
        return str(task.runs[0].grant_sha256) if task.runs else ""

    return Granted(created.name.rpartition("/")[2], await eventually(cited))


async def test_statement_refuses_oversized_groups(
    harness: FederationHarness, replica: Application
) -> None:
    for groups in (["a" * 60_000], ["a"] * 10_001):
        request = pb.GetStatementRequest(payer="demo", groups=groups)
        refused = await refusal_of(reader(harness, replica).GetStatement(request))
        assert (refused.reason, refused.fields[0].field) == (Reason.INVALID_FIELD, "groups")


async def get_statement(
    harness: FederationHarness, replica: Application, payer: str = "demo"
) -> dict[str, Any]:
    billing = reader(harness, replica)
    response = await billing.GetStatement(pb.GetStatementRequest(payer=payer))
    public = bytes.fromhex((harness.state / "keys" / "grant.pub").read_text().strip())
    kind = "application/vnd.intertie.statement+json"
    payload = open_envelope(response.envelope, kind, [StatementKey(public)])
    assert payload == response.statement
    statement: dict[str, Any] = json.loads(payload)
    return statement


async def test_statement_bills_granted_usage_and_counts_the_rest(
    harness: FederationHarness,
    replica: Application,
    scheduler: MeteringServiceStub,
    log: Log,
    granted: Granted,
) -> None:
    used = granted.usage(1, meter="cpu.used_core_ms", quantity=400)
    foreign = granted.usage(2, meter="cpu.used_core_ms", project="other")
    log.add(granted.usage(1), usage("demo", 2), used, foreign)
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    statement = await get_statement(harness, replica)
    assert statement["refused_records"] == {"no_grant": 1}
    assert [line["quantity"] for line in statement["lines"]] == [1_000]
    assert statement["used"] == {"cpu.used_core_ms": 400}
    assert statement["logs"] == {"eu": 4}


async def test_each_record_is_checked_against_its_own_grant(
    harness: FederationHarness,
    replica: Application,
    scheduler: MeteringServiceStub,
    log: Log,
    granted: Granted,
) -> None:
    elsewhere = f"ff{granted.task[2:]}"
    log.add(
        granted.usage(9, task=elsewhere),
        granted.usage(1),
        granted.usage(2, run="1-2.0"),
        granted.usage(3, project="other"),
        granted.usage(4, region="us"),
        granted.usage(5, task=f"{granted.task[:-1]}x"),
        granted.usage(6, task="no-task-of-ours"),
        granted.usage(7, meter="energy.used_mj"),
        granted.usage(8, meter="net.egress_bytes"),
    )
    log.add({k: v for k, v in granted.usage(10).items() if k != "grant_sha256"})
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    statement = await get_statement(harness, replica)
    assert [line["quantity"] for line in statement["lines"]] == [1_000]
    assert statement["refused_records"] == {
        "meter_not_granted": 1,
        "no_grant": 1,
        "other_epoch": 1,
        "other_log": 1,
        "other_project": 1,
        "other_task": 3,
    }


async def test_statement_is_capped_by_the_grant(
    harness: FederationHarness,
    replica: Application,
    scheduler: MeteringServiceStub,
    log: Log,
    granted: Granted,
) -> None:
    log.add(granted.usage(1))
    log.add(metering_records.adjustment(log.leaves[0], n=1, quantity=HOUR_MS, reason="inflated"))
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    statement = await get_statement(harness, replica)
    (got,) = (
        await reader(harness, replica).GetGrants(pb.GetGrantsRequest(sha256=[granted.sha256]))
    ).grants
    elapsed_ms = SystemClock().now().utc_ms - parse_grant(got.grant).assigned_ms
    assert [line["kind"] for line in statement["lines"]] == ["correction", "usage"]
    billed = sum(line["quantity"] for line in statement["lines"])
    assert 1_000 <= billed <= with_tolerance(elapsed_ms + 1)
    assert statement["over_grant"] == {"cpu.held_core_ms": 1_000 + HOUR_MS - billed}


async def test_region_cannot_make_a_statement_too_large_to_fetch(
    harness: FederationHarness,
    replica: Application,
    scheduler: MeteringServiceStub,
    log: Log,
    granted: Granted,
) -> None:
    log.add(granted.usage(1))
    for n in range(1, 901):
        log.add(
            metering_records.adjustment(log.leaves[0], n=n, quantity=1, reason="\U0001f4b8" * 512)
        )
    key = MeteredRunKey(
        region="eu",
        project="invented",
        payer="demo",
        principal="p-1",
        task=granted.task,
        run="1-1.1",
        rank=0,
        node="n1",
    )
    span, time = Span(0, 1_000, 1_000), RunTime(useful_ms=1_000, lost_ms=0, reclaimed_ms=0)
    log.add(
        metering_records.run_end(
            key, span, outcome=Outcome.SUCCEEDED, time=time, cause=Party.TASK, complete=True
        )
    )
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    statement = await get_statement(harness, replica)
    assert [line["records"] for line in statement["lines"]] == [900, 1]
    assert statement["times"] == []


async def test_malformed_entry_does_not_break_a_statement(
    harness: FederationHarness,
    replica: Application,
    scheduler: MeteringServiceStub,
    log: Log,
    granted: Granted,
) -> None:
    log.leaves += [
        b'{"payer":"demo"}',
        b'junk "payer":"demo" junk',
        b'{"kind":"usage","payer":"demo","seq":"x","type":"intertie.usage/v1"}',
    ]
    log.add(granted.usage(1))
    await push(scheduler, log)
    await cosign(scheduler, log.request(0))
    statement = await get_statement(harness, replica)
    assert [line["quantity"] for line in statement["lines"]] == [1_000]


async def test_payer_without_usage_gets_an_empty_statement(
    harness: FederationHarness, replica: Application, scheduler: MeteringServiceStub, log: Log
) -> None:
    await harness.tasks(replica.address).CreateTask(make_create())
    statement = await get_statement(harness, replica, "demo")
    assert (statement["lines"], statement["totals"]) == ([], [])


async def test_rotation_needs_the_current_key_and_retires_it(
    harness: FederationHarness, replica: Application, eu: FakeRegion, log: Log
) -> None:
    old, new, thief = log.signer, *(Signer.from_seed(ORIGIN, bytes([n]) * 32) for n in (8, 9))
    scheduler = MeteringServiceStub(harness.channel(replica.address, "eu:scheduler"))

    async def attach(key: Signer, *rotations: str) -> None:
        await eu.detach()
        eu.log_vkey, eu.log_key_rotations = key.key.vkey, rotations
        await eu.attach()

    forged = sign_rotation(thief, thief.key).replace(thief.key.vkey, old.key.vkey, 1)
    for rotation in (forged, sign_rotation(new, thief.key), "not a note"):
        assert (await refusal_of(attach(thief, rotation))).reason is Reason.PERMISSION_DENIED
    await attach(new, sign_rotation(old, new.key))

    log.add_heartbeats(2)
    assert (await cosign(scheduler, log.request(0))).status == 403
    log.signer = new
    assert (await cosign(scheduler, log.request(0))).status == 200
    for key, by in ((old, new), (thief, old)):
        refused = await refusal_of(attach(key, sign_rotation(by, key.key)))
        assert refused.reason is Reason.PERMISSION_DENIED
