"""Notifications through Apprise, to a real mail server and a webhook."""

import json
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from federation.adapters.apprise_sender import is_public
from federation.config import NotificationsSection
from federation.server import notifications
from intertie.api.federation.v1 import notification_service_pb2 as pb
from intertie.api.federation.v1.notification_service_pb2_grpc import NotificationServiceStub
from intertie.model.spec import RunSpec
from intertie.model.states import FailureClass, Outcome
from serverlib.config import NetworkSection
from tests.support.federation_harness import FederationHarness, make_create, refusal_of
from tests.support.inboxes import Inboxes, open_inboxes
from tests.support.waiting import eventually


@pytest.fixture
async def inboxes() -> AsyncIterator[Inboxes]:
    async with open_inboxes() as opened:
        yield opened


async def test_a_failure_reaches_mail_and_a_webhook_despite_a_restart(
    inboxes: Inboxes, harness: FederationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifications, "REVIEW_S", 0.1)
    harness.overrides["notifications.internal_hosts"] = json.dumps([inboxes.smtp, inboxes.http])
    replica = await harness.start()
    region = harness.region(replica.address)
    await region.attach()

    def stub(user: str) -> NotificationServiceStub:
        return NotificationServiceStub(harness.channel(replica.address, f"project/demo/{user}"))

    urls = {
        "ann": f"mailto://{inboxes.smtp}?from=intertie@example.org&to=ann@example.org",
        "bob": f"json://{inboxes.http}/hook?-key=1&+Authorization=bobs-token",
    }
    for user, url in urls.items():
        await stub(user).SetNotificationTarget(pb.SetNotificationTargetRequest(url=url))
    unlisted = pb.SetNotificationTargetRequest(url=f"json://{replica.address}/bobs-token")
    assert "notifications.hosts" in str(
        await refusal_of(stub("bob").SetNotificationTarget(unlisted))
    )
    inboxes.is_down = True
    for number, user in enumerate(urls):
        request = make_create(number, name=f"of-{user}", run=RunSpec(command=("canary",)))
        task = await harness.tasks(replica.address, f"project/demo/{user}").CreateTask(request)
        await region.run_of(task.name)
        await region.end(task.name, Outcome.FAILED, failure=FailureClass.USER)
    ann, bob = stub("ann"), stub("bob")

    async def both_were_tried() -> bool:
        get = pb.GetNotificationTargetRequest()
        is_mailed = len(inboxes.mails) == 2 and not (await ann.GetNotificationTarget(get)).pending
        return is_mailed and "503" in (await bob.GetNotificationTarget(get)).problem

    await eventually(both_were_tried)
    await replica.stop()
    inboxes.is_down = False
    await harness.start()
    await eventually(lambda: len(inboxes.posts) == 2)

    (_, mail), (_, post) = inboxes.mails, inboxes.posts
    assert "Task of-ann ended as FAILED, USER" in mail
    assert "Task of-bob ended as FAILED, USER" in post
    assert "/hook?key=1" in post
    assert "Authorization: bobs-token" in post
    assert "canary" not in mail + post
    files = [path for path in harness.state.rglob("*") if path.is_file()]
    assert not any(b"bobs-token" in path.read_bytes() for path in files)


@pytest.mark.heavy
async def test_a_user_cannot_flood_a_server_with_test_messages(
    inboxes: Inboxes, harness: FederationHarness
) -> None:
    harness.overrides["notifications.internal_hosts"] = json.dumps([inboxes.http])
    replica = await harness.start()
    eve = NotificationServiceStub(harness.channel(replica.address, "project/demo/eve"))
    ann = NotificationServiceStub(harness.channel(replica.address, "project/demo/ann"))
    request = pb.SetNotificationTargetRequest(url=f"json://{inboxes.http}/")
    for _ in range(5):
        await eve.SetNotificationTarget(request)
        await eve.SetNotificationTarget(pb.SetNotificationTargetRequest())

    assert "5 test messages" in str(await refusal_of(eve.SetNotificationTarget(request)))
    await ann.SetNotificationTarget(request)
    assert len(inboxes.posts) == 6


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("json://localhost:{port}/", "is internal"),
        ("json://2130706433:{port}/", "is internal"),
        ("json://127.0.0.1:1/", "is internal"),
        ("mailto://example.org?smtp=localhost&from=a@example.org", "is internal"),
        ("json://{http}/redirect", "307"),
        ("json://{http}/redirect?redirect=yes", "'redirect' is not permitted"),
        ("json://{http}/?-a=1;%56erify=no&Method=DELETE", "is not permitted"),
        ("json://{http}/?+Host=admin", "is not permitted"),
        ("json://{http}/drip", "did not answer"),
        ("json://{http}/flood", "too large"),
        ("slack://T1/B2/c3?template=/etc/passwd", "'template' is not permitted"),
        ("mailto://{smtp}?from=a@example.org&pgppub=/etc/passwd", "'pgppub' is not permitted"),
        ("mailto://{smtp}/b@example.org?from=a@example.org&to=c@example.org", "one recipient"),
        ("slack://T1/B2/c3/#ml/#ops", "one recipient"),
        ("syslog://", "must start with"),
        ("json://", "not a valid URL"),
        ("feishu://!", "not a valid URL"),
        ("slack://T1/B2/c3/#ml", "hooks.slack.com:443 is not in"),
        ("dingtalk://SEC1@abc123", "oapi.dingtalk.com:443 is not in"),
        ("feishu://abc-123", "open.feishu.cn:443 is not in"),
    ],
)
async def test_a_bad_target_gets_nothing(inboxes: Inboxes, url: str, expected: str) -> None:
    settings = NotificationsSection(
        hosts=("local*", "127.*", "2130706433"), internal_hosts=(inboxes.http, inboxes.smtp)
    )
    url = url.format(http=inboxes.http, smtp=inboxes.smtp, port=inboxes.http.split(":")[1])

    _, problem = await notifications.send(settings, url, "title", "body", NetworkSection())

    assert expected in problem
    assert not inboxes.posts + inboxes.mails


def test_internal_addresses_are_recognized_in_every_form() -> None:
    internal = "169.254.169.254 100.100.100.200 10.0.0.1 224.0.0.1 :: ::1 fd00::1 fe80::1 fec0::1"
    wrapped = "::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::10.0.0.1 2002:a00:1::"
    assert not list(filter(is_public, f"{internal} {wrapped}".split()))
    assert all(map(is_public, ("8.8.8.8", "2606:4700::1", "64:ff9b::8.8.8.8")))


@pytest.mark.parametrize("code", [0, 310000])
def test_an_error_code_of_dingtalk_is_a_failed_delivery(code: int) -> None:
    class Robot(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"errcode": code, "errmsg": "text"}).encode())

    with HTTPServer(("127.0.0.1", 0), Robot) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        program = (
            "from apprise.plugins.dingtalk import NotifyDingTalk\n"
            "from federation.adapters.apprise_sender import main\n"
            f"NotifyDingTalk.notify_url = 'http://{address}/'\n"
            "main()"
        )
        message = {"url": "dingtalk://abc123", "title": "t", "body": "b", "timeout_s": 100}
        settings = {"hosts": [], "internal_hosts": [address], "network": {"proxy": ""}}
        request = json.dumps({**message, **settings}).encode()
        output = subprocess.check_output([sys.executable, "-c", program], input=request, env={})
    problem = json.loads(output)["problem"]
    assert str(code) in problem if code else not problem
