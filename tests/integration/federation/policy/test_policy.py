"""The residency policy over a real replica: set, followed, cited, and enforced on reads."""

import hashlib
from pathlib import Path
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import policy_service_pb2 as pb
from intertie.api.federation.v1 import task_service_pb2
from intertie.api.federation.v1.blob_service_pb2 import StatBlobsRequest, UploadBlobRequest
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.policy_service_pb2_grpc import PolicyServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import Reason
from intertie.metering.grant import parse_grant
from intertie.model.federation_session import Assign, PolicyUpdate
from intertie.model.spec import DataItem, Residency
from intertie.residency import NO_POLICY, Policy, Zone
from intertie.sdk.policy.file import load_policy
from intertie.values import changed
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import Place, make_create, make_request_id, refusal_of
from tests.support.pki import FederationPki
from tests.support.waiting import eventually

EXAMPLE = Path(__file__).resolve().parents[4] / "examples" / "policy.yaml"
EU = Policy(zones=(Zone("EU", ("DE", "FR")),), data_classes=(("personal", "of people"),))
ONLY_FR = Policy(zones=(Zone("EU", ("FR",)),))


@pytest.fixture
def policies(place: Place, replica: Application) -> Any:
    return PolicyServiceStub(place.channel(replica.address, "admin/root"))


@pytest.fixture
def change(
    policies: PolicyServiceStub,
) -> Any:
    async def set_policy(policy: Policy, n: int, etag: str = "") -> pb.Policy:
        request = pb.SetPolicyRequest(
            body=policy.canonical, etag=etag, reason="a test", request_id=make_request_id(n)
        )
        version: pb.Policy = await policies.SetPolicy(request)
        return version

    return set_policy


async def test_before_any_policy_is_set_there_is_revision_0(policies: PolicyServiceStub) -> None:
    held = await policies.GetPolicy(pb.GetPolicyRequest())
    assert (held.revision, held.sha256, held.body) == (0, NO_POLICY, b"")


async def test_versions_are_kept_by_digest_and_listed_newest_first(
    policies: PolicyServiceStub, change: Any
) -> None:
    first = await change(EU, 1)
    second = await change(load_policy(EXAMPLE), 2, first.etag)
    assert (second.revision, second.creator) == (2, "spiffe://intertie.example/admin/root")
    kept = await policies.GetPolicy(pb.GetPolicyRequest(name=first.name))
    assert kept.body == EU.canonical
    page = await policies.ListPolicyVersions(pb.ListPolicyVersionsRequest(page_size=1))
    assert [version.revision for version in page.policies] == [2]
    rest = await policies.ListPolicyVersions(
        pb.ListPolicyVersionsRequest(page_size=1, page_token=page.next_page_token)
    )
    assert ([version.revision for version in rest.policies], rest.next_page_token) == ([1], "")


async def test_of_two_edits_at_once_the_second_is_refused(
    change: Any,
) -> None:
    first = await change(EU, 1)
    await change(ONLY_FR, 2, first.etag)
    late = await refusal_of(change(EU, 3, first.etag))
    assert late.reason is Reason.ETAG_MISMATCH
    assert "revision 2" in late.message


async def test_a_repeated_request_makes_no_second_version(change: Any) -> None:
    assert await change(EU, 1) == await change(EU, 1)


async def test_only_administrators_set_it(
    place: Place,
    replica: Application,
) -> None:
    stub = PolicyServiceStub(place.channel(replica.address))
    request = pb.SetPolicyRequest(body=EU.canonical, reason="x", request_id=make_request_id(1))
    assert (await refusal_of(stub.SetPolicy(request))).reason is Reason.PERMISSION_DENIED
    assert (await stub.GetPolicy(pb.GetPolicyRequest())).revision == 0


async def test_bytes_that_are_no_policy_are_refused(
    policies: PolicyServiceStub,
) -> None:
    request = pb.SetPolicyRequest(body=b"{}", reason="x", request_id=make_request_id(1))
    assert (await refusal_of(policies.SetPolicy(request))).reason is Reason.INVALID_FIELD


async def test_the_policy_outlives_the_replica(
    place: Place, replica: Application, change: Any
) -> None:
    await change(EU, 1)
    await replica.stop()
    again = await place.start()
    stub = PolicyServiceStub(place.channel(again.address))
    held = await stub.GetPolicy(pb.GetPolicyRequest())
    assert (held.revision, held.body) == (1, EU.canonical)


async def test_an_unknown_zone_is_refused_at_submit_with_the_nearest(
    tasks: TaskServiceStub,
    change: Any,
) -> None:
    await change(load_policy(EXAMPLE), 1)
    fault = await refusal_of(tasks.CreateTask(make_create(residency=Residency(within=("EEAA",)))))
    assert fault.fields[0].field == "residency.within[0]"
    assert "the nearest is EEA" in fault.message
    asked = make_create(residency=Residency(within=("EEAA",)))
    planned = await refusal_of(
        tasks.PlanTask(task_service_pb2.PlanTaskRequest(parent=asked.parent, spec=asked.spec))
    )
    assert planned.message == fault.message


async def test_bounds_that_are_at_odds_by_the_zones_of_the_policy_are_refused(
    tasks: TaskServiceStub,
    change: Any,
) -> None:
    await change(load_policy(EXAMPLE), 1)
    at_odds = make_create(residency=Residency(within=("DE",), not_within=("EEA",)))
    fault = await refusal_of(tasks.CreateTask(at_odds))
    assert fault.reason is Reason.SPEC_CONTRADICTION
    assert "all of DE lies in residency.not_within" in fault.message


async def test_a_region_hears_the_policy_and_a_grant_cites_it(
    place: Place, replica: Application, tasks: TaskServiceStub, change: Any
) -> None:
    await change(EU, 1)
    region = place.region(replica.address, features=("policy",))
    await region.attach()
    (update,) = await eventually(lambda: region.received_of(PolicyUpdate))
    assert (update.revision, update.sha256, update.body) == (1, EU.sha256, EU.canonical)
    await change(ONLY_FR, 2)
    await eventually(lambda: len(region.received_of(PolicyUpdate)) == 2)
    await tasks.CreateTask(make_create())
    (assign,) = await eventually(lambda: region.received_of(Assign))
    assert parse_grant(assign.grant).policy_sha256 == ONLY_FR.sha256


async def test_a_rehearsal_says_what_would_change_and_changes_nothing(
    policies: PolicyServiceStub, tasks: TaskServiceStub, eu: FakeRegion, change: Any
) -> None:
    await change(EU, 1)
    made = await tasks.CreateTask(make_create(residency=Residency(within=("EU",))))
    await eu.run_of(made.name)
    told = await policies.RehearsePolicy(pb.RehearsePolicyRequest(body=ONLY_FR.canonical))
    (found,) = told.changes
    assert (found.task, found.region, found.assigned) == (made.name, "eu", True)
    assert (found.allowed_now, found.allowed_then, found.rule) == (True, False, "within EU")
    assert (await policies.GetPolicy(pb.GetPolicyRequest())).revision == 1


async def test_logs_of_a_restricted_task_are_for_declared_readers_within(
    place: Place,
    pki: FederationPki,
) -> None:
    place.overrides |= {"jurisdiction": "FR", "readers.demo": "US"}
    replica = await place.start()
    tasks = place.tasks(replica.address)
    region = place.region(replica.address)
    await region.attach()
    made = await tasks.CreateTask(make_create(residency=Residency(within=("DE", "FR"))))
    free = await tasks.CreateTask(make_create(2))
    for name in (made.name, free.name):
        await region.run_of(name)
    fault = await refusal_of(
        tasks.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=made.name))
    )
    assert fault.reason is Reason.RESIDENCY_VIOLATION
    assert "the reader: US is not within DE, FR (rule: within DE, FR)" in fault.message
    undeclared = place.tasks(replica.address, "admin/root")
    fault = await refusal_of(
        undeclared.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=made.name))
    )
    assert fault.metadata["rule"] == "undeclared reader"
    free_logs = tasks.ReadTaskLogs(task_service_pb2.ReadTaskLogsRequest(name=free.name))
    assert (await refusal_of(free_logs)).reason is Reason.NOT_FOUND, "the region was asked"


@pytest.fixture
def in_china(place: Place) -> None:
    place.overrides["jurisdiction"] = "CN/CN-GZ"


@pytest.mark.usefixtures("in_china")
@pytest.mark.parametrize("whose", ["item", "task"])
async def test_who_is_said_to_have_a_copy_gets_classed_data_only_where_a_rule_lets_them_go(
    place: Place,
    replica: Application,
    change: Any,
    tasks: TaskServiceStub,
    eu: FakeRegion,
    whose: str,
) -> None:
    """A task may claim a copy at a region: that brings the task there, and no bytes."""
    await change(EU, 1)
    blobs = BlobServiceStub(place.channel(replica.address, "project/demo/ann"))
    at_eu = BlobServiceStub(place.channel(replica.address, "eu:scheduler"))
    classed, free = b"of people", b"of nobody"
    for data in (classed, free):
        await blobs.UploadBlob(iter([chunk(data)]))
    item = DataItem(name="people", uri=uri(classed), size=len(classed), at=("eu",))
    other = DataItem(name="others", uri=uri(free), size=len(free))
    if whose == "item":
        asked: dict[str, Any] = {"data": (changed(item, data_class="personal"), other)}
        asked["residency"] = Residency(allow_relay=True)
    else:
        asked = {"data": (item,), "residency": Residency(data_class="personal", allow_relay=True)}
    made = await tasks.CreateTask(make_create(1, **asked))
    await eu.run_of(made.name)
    stats = await at_eu.StatBlobs(StatBlobsRequest(sha256=[sha(classed), sha(free)]))
    assert [stat.exists for stat in stats.blobs] == [False, whose == "item"]


def sha(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def uri(data: bytes) -> str:
    return f"sha256:{sha(data)}"


def chunk(data: bytes) -> UploadBlobRequest:
    return UploadBlobRequest(sha256=sha(data), size_bytes=len(data), offset=0, data=data)
