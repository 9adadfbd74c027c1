"""The translation of messages to and from a federation."""

import pytest

from intertie.api.federation.v1 import session_pb2 as pb
from intertie.api.federation.v1.pool_overview_pb2 import DeviceHistory, UserDeviceTime
from intertie.api.federation.v1.pool_pb2 import NodeClass, ResourceRequest, Summary
from intertie.api.federation.v1.session_service_pb2 import AttachRequest, AttachResponse
from intertie.api.federation.v1.task_service_pb2 import ReadTaskLogsRequest
from intertie.errors import IntertieError
from intertie.model.partners import OWN_FEDERATION, node_alias
from regional.adapters.edge.rules import NodeNames
from regional.adapters.edge.translator import Translator

ID = "0a-01890000-0000-7000-8000-000000000001"
PLAIN = f"projects/lab-team/tasks/{ID}"
QUALIFIED = f"projects/lab-team.east/tasks/{ID}"
EAST = Translator("east")
OWN = Translator(OWN_FEDERATION)


def test_a_partner_knows_nodes_only_by_aliases() -> None:
    east = Translator("east", NodeNames("eu", lambda: {"w1", "gpu.lab"}))
    update = pb.RunUpdate(task=QUALIFIED, node="w1", message="w1: lost gpu.lab. Not w10 or a-w1")
    update.attestation.reason = "new fans"
    sent = east.outgoing(update)
    other = node_alias("gpu.lab", "east", "eu")
    assert sent.message == f"{sent.node}: lost {other}. Not w10 or a-w1"
    assert "w1" not in sent.node
    assert not sent.attestation.reason
    request = pb.OfferRequest(queue=pb.QueueInfo(project="lab-team"), excluded=[sent.node])
    assert east.incoming(request).excluded == ["w1"]


def test_a_partners_names_are_qualified() -> None:
    deletion = EAST.incoming(pb.DeleteData(project="lab-team", tasks=[PLAIN]))
    assert deletion == pb.DeleteData(project="lab-team.east", tasks=[QUALIFIED])
    assert EAST.incoming(pb.LeaseGrant(weights={"lab-team": 3})).weights == {"lab-team.east": 3}
    assert EAST.incoming(pb.ReadBytes(task="projects/")).task == "projects/.east"
    assert EAST.incoming(pb.ReadBytes(task="projects/tasks")).task == "projects/tasks.east"


@pytest.mark.parametrize(
    "name", ["", "lab-team", "projects/lab-team.", QUALIFIED, f"{PLAIN}/runs/1", f"{PLAIN}\n"]
)
def test_a_partners_malformed_name_is_refused(name: str) -> None:
    with pytest.raises(IntertieError, match=r"ReadBytes\.task"):
        EAST.incoming(pb.ReadBytes(task=name))


@pytest.mark.parametrize(
    "offer",
    [
        pb.OfferRequest(),
        pb.OfferRequest(queue=pb.QueueInfo(weight=1)),
        pb.OfferRequest(
            queue=pb.QueueInfo(project="lab-team"),
            resource_requests=[ResourceRequest(software=["volume:data@lab-team"])],
        ),
    ],
)
def test_a_partner_cannot_ask_as_the_owner_or_for_a_volume(offer: pb.OfferRequest) -> None:
    with pytest.raises(IntertieError):
        EAST.incoming(offer)


def test_a_request_is_sent_with_the_partners_names_and_stays_unchanged() -> None:
    request = ReadTaskLogsRequest(name=QUALIFIED, consumer="payload-copy")
    assert EAST.outgoing(request) == ReadTaskLogsRequest(name=PLAIN, consumer="payload-copy")
    assert request.name == QUALIFIED


@pytest.mark.parametrize(
    ("translator", "task"), [(EAST, PLAIN), (Translator("eas"), QUALIFIED), (OWN, QUALIFIED)]
)
def test_a_name_of_another_federation_is_never_sent(translator: Translator, task: str) -> None:
    with pytest.raises(IntertieError) as caught:
        translator.outgoing(pb.RunUpdate(task=task))
    assert ID not in str(caught.value)


def test_the_session_loses_only_the_refused_message() -> None:
    good = pb.FederationMessage(cancel_run=pb.CancelRun(task=PLAIN))
    bad = pb.FederationMessage(cancel_run=pb.CancelRun(task=QUALIFIED))
    bans = pb.FederationMessage(ban_list=pb.BanList(ids=["a"]))
    assert list(OWN.incoming(AttachResponse(messages=[bad, good, bans])).messages) == [good, bans]
    assert list(EAST.incoming(AttachResponse(messages=[bad, good, bans])).messages) == [bad]


def test_a_partner_learns_nothing_about_the_owners_tasks_and_volumes() -> None:
    summary = Summary(
        classes=[NodeClass(software={"volume:secret@lab-team": "1", "cuda": "12"})],
    )
    update = pb.RunUpdate(task=QUALIFIED, message=f"{QUALIFIED} waits for {PLAIN}")
    batch = [pb.RegionMessage(summary=summary), pb.RegionMessage(run_update=update)]
    first, second = EAST.outgoing(AttachRequest(messages=batch)).messages
    assert b"secret" not in first.SerializeToString()
    assert first.summary.classes[0].software == {"cuda": "12"}
    assert second.run_update.message == f"{PLAIN} waits for (a task)"


def test_a_report_is_translated_too() -> None:
    def history(project: str) -> bytes:
        return DeviceHistory(users=[UserDeviceTime(project=project)]).SerializeToString()

    assert EAST.report("device_use", history("lab-team.east")) == history("lab-team")
    for stream in ("device_use", "overview"):
        with pytest.raises(IntertieError):
            EAST.report(stream, history("lab-team"))
