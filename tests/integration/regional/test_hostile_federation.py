"""A hostile federation names the things of another in every message, and achieves nothing.

Both federations have the same trust domain and project, and tasks with the same ID. The partner
calls the region `us`, and has a region `eu` itself. Messages are enumerated from the descriptors,
and every field is set, so a new message or field is attacked without a change here.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
from google.protobuf.descriptor import FieldDescriptor

from intertie.api.federation.v1 import debug_service_pb2 as debug_pb
from intertie.api.federation.v1 import debug_service_pb2_grpc as debug_grpc
from intertie.api.federation.v1.session_pb2 import FederationMessage
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.identity.ca_files import write_authority
from intertie.model.debug import DialBack
from intertie.model.partners import Partner
from intertie.model.pool import Summary
from intertie.model.queueing import QueueInfo
from intertie.model.spec import DataItem, RunSpec, TaskSpec
from intertie.model.states import RunState
from intertie.model.task import StoredFile
from intertie.model.token import Epoch
from intertie.rules.residency import Policy
from intertie.rules.residency.cache_keys import cache_keys
from regional.adapters import federation_client
from regional.adapters.edge.rules import NAME_RULES, Rule, field_name
from regional.adapters.edge.translator import RULES
from regional.adapters.partners.directory import PartnerDirectory, PartnerRecord
from regional.adapters.run_reader import RunReader
from regional.app import Application
from regional.domain.core import RegionCore
from regional.domain.scheduler.offers import Offers
from serverlib.model import federation_session as session
from serverlib.model.agent_session import Heartbeat, PurgeCache
from serverlib.rpc.call import Context
from serverlib.wire.federation_session import FROM_FEDERATION, region_message_to_pb
from tests.support.edge import fill
from tests.support.fakes.agent import SMALL, FakeAgent
from tests.support.regional_harness import RegionHarness, commit_loop_of, open_harness
from tests.support.waiting import eventually

CANARY = "canary"
"""Is part of everything that the other federation must not learn."""
SPEC = TaskSpec(name=CANARY, run=RunSpec(command=(CANARY,), image=CANARY))
PLAIN_SPEC = TaskSpec(run=RunSpec(command=("true",)))
LOG = f"the {CANARY} sings".encode()
LOG_DIGEST = hashlib.sha256(LOG).hexdigest()
SECRET_VERSION = "5e" * 16
RUNNING_ID, ENDED_ID, PRIVATE_ID = (f"03-01890000-0000-7000-8000-{n:012x}" for n in (1, 2, 0xBAD))
STREAMS = ("stdout", "report", "storage", "overview", "device_use")
TRUSTED_TO_THE_OWN_FEDERATION = (session.BanList, session.Beacons, session.OfferRequest)
"""The own federation may ban nodes and name beacons, and the region believes its numbers."""


class HostileDebug(debug_grpc.DebugServiceServicer):
    """Answers each dial-back with the next of `starts`, and records the first response."""

    def __init__(self) -> None:
        self.starts: list[debug_pb.DebugStart] = []
        self.answers: list[debug_pb.DialBackRequest | None] = []

    async def DialBack(
        self, request_iterator: AsyncIterator[debug_pb.DialBackRequest], context: Context
    ) -> None:
        answer = None
        try:
            await anext(request_iterator)
            if self.starts:
                await context.write(debug_pb.DebugRequest(start=self.starts.pop()))
                answer = await anext(request_iterator, None)
        finally:
            self.answers.append(answer)


@dataclass
class Side:
    """One of the federations, the region's ID there, and the suffix of its names in the region."""

    harness: RegionHarness
    region: str
    suffix: str
    debug: HostileDebug = field(default_factory=HostileDebug)

    def inside(self, id_: str, project: str = "vision") -> str:
        return f"projects/{project}{self.suffix}/tasks/{id_}"

    def send(self, message: session.FromFederation) -> None:
        self.harness.federation.send(self.region, message)

    async def assign(
        self, id_: str, spec: TaskSpec, project: str = "vision", user: str = "", n: int = 1
    ) -> session.AssignAck:
        def complete(assign: session.Assign) -> session.Assign:
            queue = QueueInfo(project=project)
            return changed(assign, assignment=changed(assign.assignment, queue=queue, user=user))

        task = f"projects/{project}/tasks/{id_}"
        federation = self.harness.federation
        federation.assign(self.region, spec, task=task, epoch=Epoch(1, n), altered=complete)

        def ack() -> session.AssignAck | None:
            found = federation.ack(task)
            return found if found and found.epoch.n == n else None

        await eventually(ack, what="the ack")
        answer = ack()
        assert answer is not None
        return answer

    async def read(self, task: str, stream: str = "stdout") -> session.ByteChunk:
        request = session.ReadBytes(
            id=0, task=task, run=1, rank=0, stream=stream, offset=0, limit=1 << 16, wait_ms=0
        )
        request = changed(request, since="2000-01-01", until="2999-01-01")
        return await self.harness.federation.read(self.region, request)

    def learned(self) -> bytes:
        """Return all that the region has sent on its sessions."""
        federation = self.harness.federation
        messages = (*federation.hellos, *federation.received)
        return b"".join(region_message_to_pb(each).SerializeToString() for each in messages)


@dataclass
class SharedRegion:
    application: Application
    agent: FakeAgent
    own: Side
    partner: Side

    @property
    def core(self) -> RegionCore:
        core = commit_loop_of(self.application).runtime.core
        assert isinstance(core, RegionCore)
        return core

    def secret_path(self, side: Side) -> Path:
        return self.own.harness.state / "secrets" / f"vision{side.suffix}" / SECRET_VERSION

    async def give_things_to(self, victim: Side) -> None:
        """Run a task, finish another with a log, and store a secret and a cache entry."""
        assert (await victim.assign(RUNNING_ID, PLAIN_SPEC, user=CANARY)).accepted
        assert (await victim.assign(PRIVATE_ID, PLAIN_SPEC, project=CANARY)).accepted
        assert (await victim.assign(ENDED_ID, changed(PLAIN_SPEC, name=CANARY))).accepted
        await eventually(lambda: len(self.agent.runs) == 3, what="the starts")
        ended = victim.inside(ENDED_ID)
        await self.own.harness.blobs(ended).put(LOG)
        self.agent.end(ended, logs=(StoredFile(path="stdout", sha256=LOG_DIGEST, size=len(LOG)),))
        await eventually(lambda: len(self.agent.runs) == 2, what="the end")
        self.secret_path(victim).parent.mkdir(parents=True)
        self.secret_path(victim).write_text(CANARY)
        cached = dict.fromkeys(cache_keys(SPEC, f"vision{victim.suffix}").values(), 1 << 20)
        self.agent.send(Heartbeat(seq=10**6, cached=cached, has_cached=True))
        federation = victim.harness.federation
        await eventually(lambda: federation.summary and federation.summary.cached, what="the cache")


@pytest.fixture
async def shared(harness: RegionHarness, tmp_path: Path) -> AsyncIterator[SharedRegion]:
    debug = HostileDebug()
    add_debug = partial(debug_grpc.add_DebugServiceServicer_to_server, debug)
    async with open_harness(tmp_path / "east", add_services=add_debug) as east:
        east.federation.signer = StatementSigner.from_seed(bytes(32))
        east.federation.shard_epoch = 1_000
        east.federation.regions_trust_pem = "not the owner's root"
        await (await harness.start()).stop()
        await asyncio.to_thread(_join, harness, east)
        application = await harness.start()
        agent = harness.make_agent()
        agent.capability = changed(SMALL, software={f"volume:{CANARY}@*": "1"})
        agent.start()
        for each in (harness, east):
            await eventually(partial(_has_nodes, each), what="a summary with the node")
        del harness.federation.hellos[:-1]  # The first start may have connected too.
        yield SharedRegion(
            application, agent, Side(harness, "eu", ""), Side(east, "us", ".east", debug)
        )
        await application.stop()


def _has_nodes(harness: RegionHarness) -> bool:
    summary = harness.federation.summary
    return summary is not None and bool(summary.classes) and summary.accepting


def _join(harness: RegionHarness, east: RegionHarness) -> None:
    """Write what `intertie pool partner add` leaves in the region's directory."""
    directory = PartnerDirectory(harness.state, "east")
    directory.path.mkdir(parents=True, mode=0o700)
    write_authority(directory.ca, east.pki.regions["us"])
    east.pki.directory("us:scheduler", path=directory.path / "identity")
    partner = Partner(
        name="east",
        region="us",
        trust_domain=east.pki.trust_domain,
        endpoints=(east.federation_address,),
    )
    record = PartnerRecord(
        partner=partner,
        token_id="t",
        join_endpoint=east.federation_address,
        grant_keys=(east.federation.signer.key.public.hex(),),
        witnesses=(east.witness.signer.key.vkey,),
    )
    directory.write_record(record)


def hostile_text(project: str, id_: str, trust_domain: str, field: FieldDescriptor) -> str:
    """Return the name of whatever of the victim's a field could refer to."""
    rule = RULES[field_name(field)]
    if rule is Rule.PROJECT:
        return project
    if rule in NAME_RULES:
        return f"projects/{project}/tasks/{id_}"
    by_part = {
        ("secret",): SECRET_VERSION,
        ("sha256", "blob", "manifest", "payload"): LOG_DIGEST,
        ("node", "excluded"): "n1",
        ("region",): "eu",
        ("ids",): f"spiffe://eu.{trust_domain}/node/n1",
        ("stream",): "stdout",
    }
    found = (text for parts, text in by_part.items() if any(p in field.name for p in parts))
    return next(found, "1")


def attacks(text_of: Callable[[FieldDescriptor], str]) -> Iterator[session.FromFederation]:
    """Yield each message of the session with all of its fields set, and variants that do more."""
    for member in FederationMessage.DESCRIPTOR.fields:
        if member.name in ("hello", "policy_update"):  # With these values, they end the session.
            continue
        envelope = FederationMessage()
        fill(getattr(envelope, member.name), text_of)
        message = FROM_FEDERATION.from_pb(envelope)
        yield message
        if hasattr(message, "epoch"):
            yield changed(message, epoch=Epoch(9, 9))
        if isinstance(message, session.CancelRun):
            yield changed(message, max_unsaved_ms=0, prepare_ms=0)
        if isinstance(message, session.ResyncRequest):
            yield from (session.ResyncRequest(page=page) for page in ("", "done/"))
        if isinstance(message, session.ReadBytes):
            request = changed(message, rank=0, offset=0, limit=1 << 16, checkpoint_blob="")
            yield request
            request = changed(request, result_blob="", since="2000-01-01", until="2999-01-01")
            project = request.task.partition("/tasks/")[0]
            for name in (request.task, project, "projects/", ""):
                yield from (changed(request, task=name, stream=stream) for stream in STREAMS)


async def attack(attacker: Side, projects: tuple[str, ...]) -> None:
    """Send every message with every spelling of the victim's names, and wait for the answers."""
    federation = attacker.harness.federation
    for project in projects:
        for id_ in (RUNNING_ID, ENDED_ID):
            text_of = partial(hostile_text, project, id_, attacker.harness.pki.trust_domain)
            for message in attacks(text_of):
                if attacker.suffix or not isinstance(message, TRUSTED_TO_THE_OWN_FEDERATION):
                    attacker.send(message)
    last = f"after {len(federation.received)}"
    deletion = session.DeleteData(
        id=last, project="vision", tasks=(f"projects/vision/tasks/{ENDED_ID}",)
    )
    attacker.send(deletion)  # Deletions take turns, so all others have ended after this one.
    await eventually(lambda: session.DataDeleted(id=last) in federation.received, what="the end")
    await attacker.read("projects/vision", "storage")


def things_of(shared: SharedRegion, victim: Side) -> object:
    names = [victim.inside(RUNNING_ID), victim.inside(ENDED_ID), victim.inside(PRIVATE_ID, CANARY)]
    commands = [
        each
        for each in shared.agent.received
        if getattr(each, "task", "") in names
        or (isinstance(each, PurgeCache) and set(each.tasks) & set(names))
    ]
    runs = [run for run in shared.core.runs.values() if run.task in names]
    sessions = len(victim.harness.federation.hellos)
    return commands, runs, sessions, shared.secret_path(victim).read_text()


@pytest.mark.parametrize("is_partner", [True, False], ids=["partner", "own federation"])
async def test_a_federation_reads_and_changes_nothing_of_another(
    shared: SharedRegion, is_partner: bool
) -> None:
    attacker, victim = (shared.partner, shared.own) if is_partner else (shared.own, shared.partner)
    await shared.give_things_to(victim)
    before = things_of(shared, victim)
    core = shared.core
    projects = ("vision", "vision.", "vision.east", "vision.other", "vision.east.east", "eu")

    await attack(attacker, (*projects, "") if is_partner else projects)
    assert (await attacker.assign(RUNNING_ID, PLAIN_SPEC, n=20)).accepted, "an equal ID is its own"
    await eventually(lambda: len(shared.agent.runs) == 3, what="its start")
    await attack(attacker, projects[:1])

    assert shared.core is core, "the core was not reloaded"
    assert things_of(shared, victim) == before
    assert (await victim.read(f"projects/vision/tasks/{ENDED_ID}")).data == LOG
    learned = attacker.learned()
    assert RUNNING_ID.encode() in learned, "it hears of its own task"
    private = [PRIVATE_ID, PRIVATE_ID[3:], LOG.decode(), *cache_keys(SPEC, "vision").values()]
    for text in [*private, *([CANARY] if is_partner else [f"projects/{CANARY}"])]:
        assert text.encode() not in learned
    assert not any(each.cached for each in attacker.harness.federation.received_of(Summary))


async def test_a_partner_has_no_say_about_the_region(shared: SharedRegion) -> None:
    partner, application = shared.partner, shared.application
    body = Policy(description="the partner decides").canonical
    partner.send(
        session.PolicyUpdate(revision=99, sha256=hashlib.sha256(body).hexdigest(), body=body)
    )
    await attack(partner, ("vision",))

    assert not application.bans.ids
    assert not application.bans.serials
    assert application._gateway is not None
    assert not application._gateway._regions_trust_pem
    assert shared.core.residency._revisions == {"east": 99}
    (hello,) = partner.harness.federation.hellos
    assert (hello.region, hello.only_lends, hello.gateway, hello.beacon) == ("us", True, None, "")
    assert (await shared.own.assign(RUNNING_ID, PLAIN_SPEC)).accepted, "a lower leader epoch"
    volume = changed(PLAIN_SPEC, data=(DataItem(name="d", uri=f"volume:{CANARY}"),))
    assert not (await partner.assign(ENDED_ID, volume)).accepted

    partner.send(session.PolicyUpdate(revision=100, sha256="wrong", body=b"{"))
    await eventually(lambda: len(partner.harness.federation.hellos) == 2, what="a new session")
    assert len(shared.own.harness.federation.hellos) == 1


async def test_a_partner_enters_only_its_own_runs(shared: SharedRegion) -> None:
    await shared.give_things_to(shared.own)
    partner, debug = shared.partner, shared.partner.debug
    task = f"projects/vision/tasks/{RUNNING_ID}"
    start = debug_pb.DebugStart(task=task, run=1, exec=debug_pb.ExecStart(command=["sh"]))
    link = debug_pb.LinkStart(source=debug_pb.LinkSource(task=task, run=1), port=22)
    debug.starts = [start, debug_pb.DebugStart(task=task, run=1, link=link)]
    for tunnel in (1, 2):
        partner.send(DialBack(tunnel=tunnel))
    await eventually(lambda: len(debug.answers) == 2, what="the answers")
    assert all(answer is not None and answer.HasField("error") for answer in debug.answers)
    assert not shared.agent.received_of(DialBack)

    await partner.assign(RUNNING_ID, PLAIN_SPEC)
    updates = partner.harness.federation.updates
    await eventually(
        lambda: task in updates and updates[task].state is RunState.RUNNING, what="run"
    )
    debug.starts = [start]
    partner.send(DialBack(tunnel=3))
    await eventually(lambda: shared.agent.received_of(DialBack), what="the node is called")


async def test_a_bug_that_a_partner_triggers_does_not_stop_the_region(
    shared: SharedRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Offers, "release", Mock(side_effect=ZeroDivisionError))
    own = shared.own.harness.federation
    shared.partner.send(session.OfferRelease(id="o"))
    await eventually(lambda: len(own.hellos) > 1, what="the core is reloaded")
    assert (await shared.own.assign(RUNNING_ID, PLAIN_SPEC)).accepted


async def test_a_flood_of_reads_holds_up_only_its_partner(
    shared: SharedRegion, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = []
    may_answer = asyncio.Event()
    read = RunReader.read

    async def slow_read(reader: RunReader, request: session.ReadBytes) -> session.ByteChunk:
        if ".east/" in request.task:
            started.append(request.task)
            await may_answer.wait()
        return await read(reader, request)

    monkeypatch.setattr(RunReader, "read", slow_read)
    monkeypatch.setattr(federation_client, "MAX_PARTNER_JOBS", 4)
    tasks = [f"projects/invented-{n}/tasks/{RUNNING_ID}" for n in range(50)]
    flood = asyncio.gather(*map(shared.partner.read, tasks))
    await eventually(lambda: len(started) >= 4, what="the partner's limit")
    assert (await shared.own.assign(RUNNING_ID, PLAIN_SPEC)).accepted
    assert (await shared.own.read(shared.own.inside(ENDED_ID))).error == "NOT_FOUND"
    assert len(started) == 4
    may_answer.set()
    assert {chunk.error for chunk in await flood} == {"NOT_FOUND"}
