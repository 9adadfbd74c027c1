"""Try every RPC and console action as the owner, a colleague, a manager and a stranger."""

import asyncio
import hashlib
import json
import re
from base64 import b64decode
from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Any

import grpc.aio
import httpx
import pytest
from google.protobuf.json_format import ParseDict
from google.protobuf.message_factory import GetMessageClass
from google.rpc import code_pb2

from federation.console.site import SECTIONS
from federation.server.task import deletion
from intertie.api.federation.v1 import task_spec_pb2
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.ca_files import write_authority
from intertie.model.arrays import member_id
from intertie.model.debug import DialBack
from intertie.model.gateway import Gateway
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch, Token
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.canonical import encode_spec
from intertie.wire.tasks import spec_from_pb
from serverlib.rpc.methods import METHODS
from tests.integration.federation.test_console import new_link
from tests.support.access_table import (
    CONSOLE,
    DEMO,
    DIGEST,
    PEOPLE,
    REGION_RPCS,
    RPCS,
    SERVICE,
    SPEC,
    AccessRow,
)
from tests.support.fakes.region_client import LARGE_POOL
from tests.support.federation_harness import FederationHarness, make_request_id, wait_for_state
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

OF_FEDERATION = {m.rpartition(".")[2]: m for m in METHODS if re.search("federation|metering", m)}
OF_REGIONS = [m for m in METHODS if m.startswith("/intertie") and m not in OF_FEDERATION.values()]


class Scene:
    """A real federation with a fake region. Its short methods create an object of the owner."""

    def __init__(self, harness: FederationHarness, address: str) -> None:
        self.harness = harness
        self._numbers = count(1)
        self._tasks = harness.tasks(address)
        people = PEOPLE | {"admin": "admin/ann", "eu": "eu:scheduler"}
        self._channels = {who: harness.channel(address, id_) for who, id_ in people.items()}
        nodes = changed(LARGE_POOL, tags={"task_isolation": "sandbox"})
        gateway = Gateway(address="eu:1", trust_pem="-", service_address="eu:2")
        self.eu = harness.region(address, gateway=gateway, classes=(nodes,))

    async def call(self, who: str, method: str, /, **fields: Any) -> Any:
        """Return the first response of a call. Raises IntertieError."""
        path = OF_FEDERATION[method]
        rpc = task_spec_pb2.DESCRIPTOR.pool.FindMethodByName(path[1:].replace("/", "."))
        if "request_id" in rpc.input_type.fields_by_name:
            fields["request_id"] = await self.uuid()
        spec = fields.pop("spec") if rpc.name == "SubmitTask" else None
        request: Any = ParseDict(fields, GetMessageClass(rpc.input_type)())
        if spec:
            request.canonical_spec = encode_spec(
                spec_from_pb(ParseDict(spec, task_spec_pb2.TaskSpec()))
            )
        stream: Any = self._channels[who].unary_stream(path)(
            request.SerializeToString(), timeout=WAIT_TIMEOUT_S
        )
        try:
            data = await stream.read()
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from None
        finally:
            stream.cancel()
        return (
            GetMessageClass(rpc.output_type).FromString(data) if isinstance(data, bytes) else None
        )

    async def outcome(self, who: str, method: str, /, **fields: Any) -> str:
        """Return OK or the reason of the error. A session is OK when it reaches the region."""
        seen = len(self.eu.received)
        call = asyncio.create_task(self.call(who, method, **fields))

        def is_relayed() -> bool:
            return any(isinstance(message, DialBack) for message in self.eu.received[seen:])

        if method == "DebugService/Debug":
            await eventually(lambda: call.done() or is_relayed())
            if is_relayed():
                call.cancel()
                await asyncio.gather(call, return_exceptions=True)
                return "OK"
        try:
            response = await call
        except IntertieError as exc:
            return exc.reason.value
        if method.startswith("TaskService/Batch"):
            return str(code_pb2.Code.Name(response.results[0].status.code))
        return "OK"

    async def filled(self, request: Mapping[str, Any]) -> Any:
        """Replace each `$name` with a new object, and `$name_id` with its ID."""
        text = json.dumps(request)
        for name in re.findall(r"\$(\w+)", text):
            value = await getattr(self, name.removesuffix("_id"))()
            text = text.replace(f"${name}", value.split("/")[-1] if name.endswith("_id") else value)
        return json.loads(text)

    async def submit(self, who: str = "owner", parent: str = DEMO, **fields: Any) -> str:
        task = await self.call(who, "TaskService/CreateTask", parent=parent, spec=SPEC | fields)
        return str(task.name)

    async def uuid(self) -> str:
        return make_request_id(next(self._numbers))

    async def running(self, **fields: Any) -> str:
        name = await self.submit(**fields)
        run = await self.eu.run_of(name)
        self.eu.logs[name, ""] = self.eu.logs[name, "stdout"] = b"x"
        await self.eu.report(
            name,
            state=RunState.RUNNING,
            checkpoint=CheckpointRef(
                token=run.token, step=1, manifest=DIGEST, size=1, committed_ms=1
            ),
        )

        async def has_saved() -> bool:
            return bool(
                (await self.call("owner", "TaskService/GetTask", name=name)).checkpoint.step
            )

        await eventually(has_saved)
        return name

    async def ended(self) -> str:
        name = await self.running()
        outputs = self.eu.serve_outputs(name, {"f": b"x"})
        await self.eu.report(name, state=RunState.ENDED, outcome=Outcome.SUCCEEDED, outputs=outputs)
        await wait_for_state(self._tasks, name, "SUCCEEDED")
        return name

    async def array(self) -> str:
        return await self.submit(array=2)

    async def workspace(self) -> str:
        return await self.running(kind="KIND_WORKSPACE", name=f"lab{next(self._numbers)}")

    async def stopped(self) -> str:
        name = await self.workspace()
        await self.call("owner", "TaskService/CancelTask", name=name)
        await wait_for_state(self._tasks, name, "HELD")
        return name

    async def shared_member(self) -> str:
        array = await self.submit(array=2)
        for user in ("mia", "bob"):
            await self.call("owner", "TaskService/ShareTask", name=array, users=[user])
        return member_id(array, 1)

    async def service(self) -> str:
        name = f"web{next(self._numbers)}"
        await self.submit(kind=SERVICE["kind"], service={}, name=name)
        return name

    async def shared_secret(self) -> str:
        await self.call(
            "owner", "SecretService/SetSecret", parent=DEMO, secret="A", value="eA==", shared=True
        )
        return "A"

    async def blob(self) -> str:
        return hashlib.sha256(b"x").hexdigest()

    async def uploaded(self) -> str:
        digest = hashlib.sha256(b"y").hexdigest()
        await self.call(
            "owner",
            "BlobService/UploadBlob",
            sha256=digest,
            size_bytes=1,
            data="eQ==",
            residency={},
        )
        return digest

    async def credential(self, name: str = "nightly") -> str:
        method = "CredentialService/CreateServiceAccount"
        return str((await self.call("admin", method, member=name, role="project/demo")).name)

    async def member(self) -> str:
        name = f"job{next(self._numbers)}"
        await self.credential(name)
        return name


@pytest.fixture
async def scene(
    harness: FederationHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Scene:
    monkeypatch.setattr(deletion, "CONFIRM_S", deletion.POLL_S)  # The fake region never confirms.
    write_authority(tmp_path / "ca", harness.pki.root)
    harness.overrides |= dict.fromkeys(("console.listen", "enrollment.listen"), "127.0.0.1:0")
    harness.overrides["enrollment.ca_dir"] = tmp_path / "ca"
    scene = Scene(harness, (await harness.start()).address)
    await scene.eu.attach()
    for who, path in PEOPLE.items():
        _, project, name = path.split("/")
        parent = f"projects/{project}"
        await scene.submit(who, parent)
        if who in ("manager", "stranger"):
            await scene.call(
                "admin", "EnrollmentService/UpdateMember", parent=parent, member=name, manager=True
            )
    return scene


def test_every_rpc_and_console_action_has_a_row() -> None:
    assert {row.target for row in RPCS} == set(OF_FEDERATION)
    assert {row.target for row in REGION_RPCS} == {m.rpartition(".")[2] for m in OF_REGIONS}
    actions = {page for each in SECTIONS for page in each.pages if not page.startswith("GET ")}
    assert actions <= {row.target for row in CONSOLE}


async def assert_rows(
    scene: Scene, rows: list[AccessRow], send: Callable[..., Awaitable[str]]
) -> None:
    wrong = []
    for row in rows:
        request = None
        for who in sorted(PEOPLE, key=row.allowed.__contains__):
            request = request or await scene.filled(row.request)
            outcome = await send(who, row.target, **request)
            if outcome != (row.result if who in row.allowed else row.refusal):
                wrong.append(f"{who}: {outcome}: {row.target} {row.request}")
            if outcome == "OK" and not re.search("/(Get|List|Read)|GET", row.target):
                request = None  # The next caller needs an unchanged object.
    assert not wrong, "\n".join(wrong)


@pytest.mark.heavy
async def test_rpcs(scene: Scene) -> None:
    await assert_rows(scene, RPCS, scene.outcome)


async def test_console(scene: Scene) -> None:
    async def send(who: str, page: str, /, **fields: str) -> str:
        await web.post("/login", data=await new_link(scene.harness, web, PEOPLE[who]))
        verb, path = page.format_map(fields | {"project": "demo"}).split()
        if path == "/tasks/submit":  # It shows an error within the form.
            response = await web.post(path, data=fields, files={"files": ("", b"")})
            return "OK" if "hx-redirect" in response.headers else "NOT_SUBMITTED"
        response = await (
            web.get(path, params=fields)
            if verb == "GET"
            else web.post(path, params={"project": "demo"}, data=fields)
        )
        status = response.status_code
        return {200: "OK", 303: "OK", 403: "PERMISSION_DENIED"}.get(status, str(status))

    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=WAIT_TIMEOUT_S) as web:
        await assert_rows(scene, CONSOLE, send)


async def test_the_run_of_a_leaver_gets_a_replaced_secret_only_with_consent(scene: Scene) -> None:
    task = await scene.running(run={"command": ["true"], "secrets": [await scene.shared_secret()]})
    fetch = "SecretService/GetRunSecrets"
    await scene.call(
        "manager", "EnrollmentService/RemoveMember", parent=DEMO, member="ann", reason="left"
    )
    assert await scene.outcome("eu", fetch, task=task, run=1) == "OK"
    await scene.call(
        "manager", "SecretService/SetSecret", parent=DEMO, secret="A", value="eQ==", shared=True
    )
    assert await scene.outcome("colleague", "TaskService/RetryTask", name=task) != "OK"
    assert await scene.outcome("eu", fetch, task=task, run=1) == "CONSENT_REQUIRED"
    await scene.call("admin", "TaskService/RetryTask", name=task)
    assert (await scene.call("eu", fetch, task=task, run=1)).secrets[0].value == b"y"


async def test_a_leaver_loses_their_keys_and_reading_their_files_is_audited(scene: Scene) -> None:
    home = {"name": await scene.workspace(), "sha256": DIGEST}
    service = f"{DEMO}/services/{await scene.service()}"
    for who in ("owner", "manager"):
        await scene.call(
            who, "ServingService/UpdateService", name=service, add_key=who, key_sha256=DIGEST
        )
    read = "TaskService/ReadTaskCheckpoint"
    assert await scene.outcome("admin", read, **home) == "PERMISSION_DENIED"
    for who in ("owner", "colleague", "colleague"):
        await scene.call(who, "TaskService/ReadTaskLogs", name=home["name"])

    subject = f"spiffe://intertie.example/{PEOPLE['owner']}"
    ban = await scene.call("admin", "EnrollmentService/RevokeIdentity", subject=subject, reason="-")
    left = ban.removal
    assert (len(left.keys), left.task_count, len(left.workspaces), len(left.services)) == (1,) * 4
    kept = await scene.call("manager", "ServingService/GetService", name=service)
    assert [key.id for key in kept.keys] == ["manager"]
    await scene.call(
        "manager",
        "EnrollmentService/RemoveMember",
        parent=DEMO,
        member="ann",
        reason="-",
        end_work=True,
    )
    assert await scene.outcome("manager", "ServingService/GetService", name=service) == "NOT_FOUND"
    assert await scene.outcome("colleague", read, **home) == "PERMISSION_DENIED"
    assert await scene.outcome("manager", read, **home) == "OK"

    entries = (await scene.call("admin", "AuditService/ListAuditEntries")).entries
    accesses = [(e.actor.split("/")[-1], e.action) for e in entries if e.subject == home["name"]]
    assert sorted(accesses) == [("bob", "Access/Read"), ("mia", "Access/Home")]


async def test_a_region_gets_a_home_to_resume_from_but_not_with_an_input(scene: Scene) -> None:
    home = await scene.workspace()
    export = await scene.submit(resume_from=home)
    await scene.eu.run_of(export)
    read = "TaskService/ReadTaskCheckpoint"
    assert await scene.outcome("eu", read, name=home, sha256=DIGEST, consumer=export) == "OK"

    data = [{"name": "d", "uri": f"task:{export.rpartition('/')[2]}/f"}]
    consumer = await scene.submit("colleague", data=data)
    await scene.eu.report(export, state=RunState.ENDED, outcome=Outcome.SUCCEEDED)
    await scene.eu.run_of(consumer)
    request = {"name": export, "consumer": consumer}
    assert await scene.outcome("eu", read, sha256=DIGEST, **request) == "PERMISSION_DENIED"
    access = await scene.call(
        "eu", "TaskService/IssueCapability", region="eu", scope="task", **request
    )
    assert json.loads(b64decode(json.loads(access.capability)["payload"]))["hides_checkpoint"]


async def test_an_ended_task_gets_an_event_when_its_last_disk_is_dropped(scene: Scene) -> None:
    task = await scene.running()
    token = Token(Epoch(1, 1), 1)
    disk = CheckpointRef(step=1, manifest=DIGEST, size=1, token=token, committed_ms=1)
    await scene.eu.report(task, state=RunState.ENDED, outcome=Outcome.SUCCEEDED, last_disk=disk)
    await wait_for_state(scene._tasks, task, "SUCCEEDED")
    runs = [{"task": task, "run": n, "drops_last_disk": True} for n in (2, 1, 1)]
    await scene.call("eu", "TaskService/CheckCheckpoints", runs=runs)

    async def messages() -> list[str]:
        page = await scene.call("owner", "TaskService/ListTaskEvents", parent=task)
        return [event.message for event in page.events if event.reason == "LAST_DISK_DROPPED"]

    assert await eventually(messages) == ["eu needed space, and deleted the last disk of run 1"]
