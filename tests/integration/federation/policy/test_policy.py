"""Setting, distributing and enforcing the residency policy on a real replica."""

import hashlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import policy_service_pb2 as pb
from intertie.api.federation.v1 import task_service_pb2
from intertie.api.federation.v1.blob_service_pb2 import (
    BlobScope,
    StatBlobsRequest,
    UploadBlobRequest,
)
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.policy_service_pb2_grpc import PolicyServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.errors import Reason
from intertie.formats.policy_file import load_policy
from intertie.model.spec import DataItem, Residency
from intertie.rules.residency import NO_POLICY, Policy, Zone
from serverlib.model.federation_session import Assign, PolicyUpdate
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    refusal_of,
)
from tests.support.pki import FederationPki
from tests.support.waiting import eventually

EXAMPLE = Path(__file__).resolve().parents[4] / "examples" / "policy.yaml"
EU = Policy(zones=(Zone("EU", ("DE", "FR")),), data_classes=(("personal", "of people"),))
SetPolicy = Callable[..., Awaitable[pb.Policy]]
ONLY_FR = Policy(zones=(Zone("EU", ("FR",)),))


@pytest.fixture
def policies(harness: FederationHarness, replica: Application) -> PolicyServiceStub:
    return PolicyServiceStub(harness.channel(replica.address, "admin/root"))


@pytest.fixture
def set_policy(policies: PolicyServiceStub) -> SetPolicy:
    async def submit(policy: Policy, n: int, etag: str = "") -> pb.Policy:
        request = pb.SetPolicyRequest(
            body=policy.canonical, etag=etag, reason="a test", request_id=make_request_id(n)
        )
        version: pb.Policy = await policies.SetPolicy(request)
        return version

    return submit


async def test_initial_policy_has_revision_0(policies: PolicyServiceStub) -> None:
    held = await policies.GetPolicy(pb.GetPolicyRequest())
    assert (held.revision, held.sha256, held.body) == (0, NO_POLICY, b"")


async def test_versions_are_stored_by_digest_and_listed_newest_first(
    policies: PolicyServiceStub, set_policy: SetPolicy
) -> None:
    first = await set_policy(EU, 1)
    second = await set_policy(load_policy(EXAMPLE), 2, first.etag)
    assert (second.revision, second.creator) == (2, "spiffe://intertie.example/admin/root")
    kept = await policies.GetPolicy(pb.GetPolicyRequest(name=first.name))
    assert kept.body == EU.canonical
    page = await policies.ListPolicyVersions(pb.ListPolicyVersionsRequest(page_size=1))
    assert [version.revision for version in page.policies] == [2]
    rest = await policies.ListPolicyVersions(
        pb.ListPolicyVersionsRequest(page_size=1, page_token=page.next_page_token)
    )
    assert ([version.revision for version in rest.policies], rest.next_page_token) == ([1], "")


async def test_concurrent_edit_fails_with_etag_mismatch(set_policy: SetPolicy) -> None:
    first = await set_policy(EU, 1)
    await set_policy(ONLY_FR, 2, first.etag)
    late = await refusal_of(set_policy(EU, 3, first.etag))
    assert late.reason is Reason.ETAG_MISMATCH
    assert "revision 2" in late.message


async def test_repeated_request_creates_no_second_version(set_policy: SetPolicy) -> None:
    assert await set_policy(EU, 1) == await set_policy(EU, 1)


async def test_only_admins_can_set_the_policy(
    harness: FederationHarness, replica: Application
) -> None:
    stub = PolicyServiceStub(harness.channel(replica.address))
    request = pb.SetPolicyRequest(body=EU.canonical, reason="x", request_id=make_request_id(1))
    assert (await refusal_of(stub.SetPolicy(request))).reason is Reason.PERMISSION_DENIED
    assert (await stub.GetPolicy(pb.GetPolicyRequest())).revision == 0


async def test_malformed_policy_is_rejected(policies: PolicyServiceStub) -> None:
    request = pb.SetPolicyRequest(body=b"{}", reason="x", request_id=make_request_id(1))
    assert (await refusal_of(policies.SetPolicy(request))).reason is Reason.INVALID_FIELD


async def test_policy_survives_a_restart(
    harness: FederationHarness, replica: Application, set_policy: SetPolicy
) -> None:
    await set_policy(EU, 1)
    await replica.stop()
    again = await harness.start()
    stub = PolicyServiceStub(harness.channel(again.address))
    held = await stub.GetPolicy(pb.GetPolicyRequest())
    assert (held.revision, held.body) == (1, EU.canonical)


async def test_unknown_zone_is_rejected_with_a_suggestion(
    tasks: TaskServiceStub, set_policy: SetPolicy
) -> None:
    await set_policy(load_policy(EXAMPLE), 1)
    rejection = await refusal_of(
        tasks.CreateTask(make_create(residency=Residency(within=("EEAA",))))
    )
    assert rejection.fields[0].field == "residency.within[0]"
    assert "the nearest is EEA" in rejection.message
    req = make_create(residency=Residency(within=("EEAA",)))
    planned = await refusal_of(
        tasks.PlanTask(task_service_pb2.PlanTaskRequest(parent=req.parent, spec=req.spec))
    )
    assert planned.message == rejection.message


async def test_contradictory_residency_is_rejected(
    tasks: TaskServiceStub, set_policy: SetPolicy
) -> None:
    await set_policy(load_policy(EXAMPLE), 1)
    at_odds = make_create(residency=Residency(within=("DE",), not_within=("EEA",)))
    rejection = await refusal_of(tasks.CreateTask(at_odds))
    assert rejection.reason is Reason.SPEC_CONTRADICTION
    assert "residency.not_within excludes all of DE" in rejection.message


async def test_region_receives_the_policy_and_grants_cite_it(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub, set_policy: SetPolicy
) -> None:
    await set_policy(EU, 1)
    region = harness.region(replica.address)
    await region.attach()
    (update,) = await eventually(lambda: region.received_of(PolicyUpdate))
    assert (update.revision, update.sha256, update.body) == (1, EU.sha256, EU.canonical)
    await set_policy(ONLY_FR, 2)
    await eventually(lambda: len(region.received_of(PolicyUpdate)) == 2)
    await tasks.CreateTask(make_create())
    (assign,) = await eventually(lambda: region.received_of(Assign))
    assert parse_grant(assign.grant).policy_sha256 == ONLY_FR.sha256


async def test_restricted_logs_require_a_declared_reader_within_the_residency(
    harness: FederationHarness, pki: FederationPki
) -> None:
    harness.overrides |= {"jurisdiction": "FR", "readers.demo": "US"}
    replica = await harness.start()
    tasks = harness.tasks(replica.address)
    region = harness.region(replica.address)
    await region.attach()
    created = await tasks.CreateTask(make_create(residency=Residency(within=("DE", "FR"))))
    free = await tasks.CreateTask(make_create(2))
    for name in (created.name, free.name):
        await region.run_of(name)
    rejection = await refusal_of(
        tasks.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=created.name))
    )
    assert rejection.reason is Reason.RESIDENCY_VIOLATION
    assert "the reader: US is not within DE, FR (rule: within DE, FR)" in rejection.message
    undeclared = harness.tasks(replica.address, "admin/root")
    rejection = await refusal_of(
        undeclared.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=created.name))
    )
    assert rejection.metadata["rule"] == "undeclared reader"
    free_logs = tasks.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=free.name))
    assert (await refusal_of(free_logs)).reason is Reason.NOT_FOUND, "the region was asked"


@pytest.fixture
def in_china(harness: FederationHarness) -> None:
    harness.overrides["jurisdiction"] = "CN/CN-GZ"


@pytest.mark.usefixtures("in_china")
@pytest.mark.parametrize("whose", ["item", "task"])
async def test_declared_copy_does_not_give_a_region_access_to_classified_data(
    harness: FederationHarness,
    replica: Application,
    set_policy: SetPolicy,
    tasks: TaskServiceStub,
    eu: FakeRegion,
    whose: str,
) -> None:
    """Declaring a copy in a region attracts the task, but must not release the blob."""
    await set_policy(EU, 1)
    blobs = BlobServiceStub(harness.channel(replica.address, "project/demo/ann"))
    at_eu = BlobServiceStub(harness.channel(replica.address, "eu:scheduler"))
    classed, free = b"of people", b"of nobody"
    for data in (classed, free):
        await blobs.UploadBlob(iter([chunk(data)]))
    item = DataItem(name="people", uri=uri(classed), size=len(classed), at=("eu",))
    other = DataItem(name="others", uri=uri(free), size=len(free))
    if whose == "item":
        req: dict[str, Any] = {"data": (changed(item, data_class="personal"), other)}
        req["residency"] = Residency(allow_relay=True)
    else:
        req = {
            "data": (item,),
            "residency": Residency(data_class="personal", allow_relay=True),
        }
    created = await tasks.CreateTask(make_create(1, **req))
    await eu.run_of(created.name)
    stats = await at_eu.StatBlobs(
        StatBlobsRequest(sha256=[sha(classed), sha(free)], scope=BlobScope(task=created.name))
    )
    assert [stat.exists for stat in stats.blobs] == [False, whose == "item"]


@pytest.mark.usefixtures("in_china")
async def test_restricted_files_do_not_stay_in_the_wrong_country(
    harness: FederationHarness, replica: Application, tasks: TaskServiceStub
) -> None:
    blobs = BlobServiceStub(harness.channel(replica.address, "project/demo/ann"))
    code, shared = b"restricted", b"also in an accepted task"

    async def stored(data: bytes) -> int:
        (stat,) = (await blobs.StatBlobs(StatBlobsRequest(sha256=[sha(data)]))).blobs
        return int(stat.size_bytes)

    def create(n: int, within: str, *contents: bytes) -> task_service_pb2.CreateTaskRequest:
        request = make_create(n, residency=Residency(within=(within,)))
        for i, data in enumerate(contents):
            request.spec.run.files.add(path=str(i), sha256=sha(data), size_bytes=len(data))
        return request

    for area, reason in [("DE", Reason.RESIDENCY_VIOLATION), ("a/", Reason.INVALID_FIELD)]:
        named = chunk(code)
        named.residency.within.append(area)
        assert (await refusal_of(blobs.UploadBlob(iter([named])))).reason is reason
        assert not await stored(code)
    named = chunk(shared)
    named.residency.within.append("CN")
    await blobs.UploadBlob(iter([named]))
    await tasks.CreateTask(create(1, "CN", shared))

    # An upload that names no residency is deleted when its task is refused.
    refused = create(2, "DE", code, shared)
    item = task_service_pb2.BatchCreateTasksItem(spec=refused.spec, request_id=refused.request_id)
    await blobs.UploadBlob(iter([chunk(code)]))
    assert (await refusal_of(tasks.CreateTask(refused))).reason is Reason.RESIDENCY_VIOLATION
    assert (await stored(code), await stored(shared)) == (0, len(shared))
    await blobs.UploadBlob(iter([chunk(code)]))
    batch = task_service_pb2.BatchCreateTasksRequest(parent=refused.parent, requests=[item])
    assert not (await tasks.BatchCreateTasks(batch)).results[0].task
    assert (await stored(code), await stored(shared)) == (0, len(shared))
    assert not [path for path in harness.state.rglob(f"*{sha(code)[8:]}*") if path.is_file()]
    assert [path for path in harness.state.rglob(f"*{sha(shared)[8:]}*") if path.is_file()]


def sha(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def uri(data: bytes) -> str:
    return f"sha256:{sha(data)}"


def chunk(data: bytes) -> UploadBlobRequest:
    return UploadBlobRequest(
        residency={}, sha256=sha(data), size_bytes=len(data), offset=0, data=data
    )
