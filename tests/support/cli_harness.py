"""Run a real federation replica and a fake region for CLI and SDK tests.

The servers run on an event loop in a background thread, because the CLI starts its own loop. One
federation serves a whole test module, so each test uses distinct task names.
"""

import asyncio
import hashlib
import json
import threading
from collections.abc import Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import grpc.aio
import uvloop
from typer.testing import CliRunner, Result

from federation.app import Application
from federation.config import Config
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.clock import SystemClock
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.log.checkpoint import LogCheckpoint, sign
from intertie.billing.metering.log.merkle import CompactRange, consistency_proof, leaf_hash
from intertie.billing.metering.log.note import Signer
from intertie.cli.app import app
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.names import TaskName
from intertie.model.states import Outcome, RunState
from intertie.model.units import HOUR_MS
from intertie.sdk.client import Client
from intertie.sdk.connection import Timeouts
from intertie.sdk.contexts import Context, Contexts
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from regional.domain import metering_records
from serverlib.config import load
from serverlib.metering.witness import build_request
from serverlib.model.federation_session import LeaseRenew
from tests.support.fakes.region_client import FakeRegion, FakeRun
from tests.support.metering import nodes_of
from tests.support.pki import FederationPki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync, let_pass

T = TypeVar("T")
HEARTBEAT_S = 0.5
_VERBATIM = frozenset({"logs", "--follow", "export", "receipt", "--line", "trust", "watch"})
"""Arguments of commands that print logs, files or a stream of lines unchanged."""
NOOP = 'name: {name}\nrun: {{command: ["true"]}}\n'


def check_output(arguments: Sequence[str], stdout: str) -> None:
    """Assert that `-o json` prints only JSON, and that tables and text fit 100 columns."""
    output = arguments[arguments.index("-o") + 1] if "-o" in arguments else "table"
    if output == "json" and stdout:
        for document in [stdout] if stdout.startswith("{\n") else stdout.splitlines():
            json.loads(document)
    elif output == "table" and not _VERBATIM.intersection(arguments):
        for line in stdout.splitlines():
            has_long_word = max(map(len, line.split()), default=0) > 60  # a path, digest or token
            assert len(line) <= 100 or has_long_word, f"{arguments} is too wide:\n{line}"


class BackgroundLoop:
    """An event loop in a background thread."""

    def __init__(self) -> None:
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="servers")
        self._thread.start()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(WAIT_TIMEOUT_S)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


PRICES = {
    "type": "intertie.prices/v1",
    "version": "test-1",
    "currency": "EUR",
    "minor_digits": 2,
    "meters": ["cpu.held_core_ms"],
    "units": [3],
    "nanos": [600_000_000],
}


@dataclass
class MeteringLog:
    """A region's metering log, which tests fill and push to the real federation for cosigning."""

    origin: str = "intertie.example/region/eu/metering"
    leaves: list[bytes] = field(default_factory=list)
    cosigned: int = 0

    @property
    def signer(self) -> Signer:
        return Signer.from_seed(self.origin, b"\x07" * 32)

    def append(self, body: metering_records.Body, **changes: Any) -> int:
        seq = len(self.leaves)
        now_ms = SystemClock().now().utc_ms
        salt = hashlib.sha256(b"%d" % seq).hexdigest()[:32]
        fields = dict(body) | {"seq": seq, "recorded_ms": now_ms, "salt": salt} | changes
        self.leaves.append(canonical.encode(fields))
        return seq

    def usage(self, run: FakeRun, quantity: int, interval: int = 1, **changes: Any) -> int:
        """Append a CPU usage record under the run's real grant, dated in the previous hour."""
        name = TaskName.parse(run.task)
        start_ms = (SystemClock().now().utc_ms // HOUR_MS - 1) * HOUR_MS + interval * 60_000
        ownership = {
            "project": name.project,
            "payer": name.project,
            "grant_sha256": run.grant_sha256,
        }
        key = metering_records.MeteredRunKey(
            region="eu",
            principal="p-1",
            task=name.id,
            run=str(run.token),
            rank=0,
            node="n1",
            **(ownership | changes),
        )
        span = metering_records.Span(start_ms, start_ms + 60_000, 60_000)
        body = metering_records.usage(
            key, span, meter="cpu.held_core_ms", interval=interval, quantity=quantity
        )
        return self.append(body)

    async def publish(self, channel: grpc.aio.Channel) -> None:
        """Push the new entries and request a cosigned checkpoint."""
        stub = MeteringServiceStub(channel)
        entries = self.leaves[self.cosigned :]
        push = pb.PushEntriesRequest(origin=self.origin, start=self.cosigned, entries=entries)
        await stub.PushEntries(push)
        hashes = [leaf_hash(leaf) for leaf in self.leaves]
        node = nodes_of(hashes)
        size = len(hashes)
        head = LogCheckpoint(self.origin, size, CompactRange().extend(hashes).root())
        proof = consistency_proof(node, self.cosigned, size)
        body = build_request(self.cosigned, proof, sign(head, self.signer))
        response = await stub.AddLogCheckpoint(pb.AddLogCheckpointRequest(body=body))
        assert response.status == 200, response
        self.cosigned = size


@dataclass
class CliHarness:
    """Controls the federation and its fake region, and runs CLI commands against them."""

    pki: FederationPki
    path: Path
    background: BackgroundLoop
    application: Application | None = None
    region: FakeRegion | None = None
    heartbeat_task: "asyncio.Task[None] | None" = None
    port: str = "127.0.0.1:0"
    identities: dict[str, Path] = field(default_factory=dict)
    log: MeteringLog = field(default_factory=MeteringLog)
    commands: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1))

    # --- servers ---------------------------------------------------------------------------------

    def start(self) -> None:
        self.background.run(self._start())

    async def _start(self) -> None:
        (self.path / "prices.json").write_text(json.dumps(PRICES))
        flags = [
            f"state_dir={self.path / 'state'}",
            f"identity_dir={self.path / 'identity-r1'}",
            f"listen={self.port}",
            f"prices_file={self.path / 'prices.json'}",
            "jurisdiction=DE/DE-HE",
            "timing.heartbeat=500ms",
            "timing.lease=3m",
            "timing.delta=100ms",
            "timing.unknown_after=30s",
        ]
        self.application = Application(load(Config, flags=flags, environment={}))
        await self.application.start()
        self.port = self.application.address

    def stop(self) -> None:
        self.background.run(self._stop())

    async def _stop(self) -> None:
        await self._detach()
        assert self.application is not None
        await self.application.stop()

    @contextmanager
    def region_away(self) -> Iterator[None]:
        """Disconnect the region for a while."""
        self.background.run(self._detach())
        try:
            eventually_sync(lambda: "UNREACHABLE" in self.ok("region", "list", "-o", "json"))
            yield
        finally:
            self.attach()

    async def _detach(self) -> None:
        if self.heartbeat_task is not None:
            self.heartbeat_task.cancel()
            await asyncio.gather(self.heartbeat_task, return_exceptions=True)
        if self.region is not None:
            await self.region.detach()

    def attach(self) -> None:
        """Connect or reconnect the region, keeping its runs."""
        self.background.run(self._attach())

    async def _attach(self) -> None:
        public = (self.path / "state" / "keys" / "grant.pub").read_text().strip()
        channel = open_channel(
            self.port,
            federation_dns_name(self.pki.trust_domain),
            channel_credentials(
                IdentityDirectory(self.identity("eu:scheduler"), self.pki.trust_domain).current
            ),
            SystemClock(),
        )
        if self.region is None:
            self.region = FakeRegion(
                channel,
                "eu",
                grant_keys=(StatementKey(bytes.fromhex(public)),),
                log_vkey=self.log.signer.key.vkey,
            )
        self.region.channel = channel
        await self.region.attach()
        self.heartbeat_task = asyncio.create_task(self._send_heartbeats())

    async def _send_heartbeats(self) -> None:
        """Renew the lease and send summaries periodically, like a real region."""
        assert self.region is not None
        for seq in count(2):
            await let_pass(HEARTBEAT_S, "the heartbeat of a region")
            await self.region.send(LeaseRenew(seq=seq))
            await self.region.summarise()

    def identity(self, name: str) -> Path:
        if name not in self.identities:
            self.identities[name] = self.pki.directory(name)
        return self.identities[name]

    # --- the region ------------------------------------------------------------------------------

    def wait_for_run(self, task: str, n: int = 0) -> FakeRun:
        assert self.region is not None
        return self.background.run(self.region.run_of(task, n))

    def write(self, task: str, stream: str, data: bytes) -> None:
        """Set the complete content of one of the task's logs or outputs."""
        assert self.region is not None
        self.region.logs[task, stream] = data

    def report(self, task: str, **changes: Any) -> None:
        assert self.region is not None
        self.background.run(self.region.report(task, **changes))

    def end(
        self,
        task: str,
        outcome: Outcome = Outcome.SUCCEEDED,
        outputs: dict[str, bytes] | None = None,
    ) -> None:
        trees = self.attached_region.serve_outputs(task, outputs or {})
        self.wait_for_run(task)
        self.report(task, state=RunState.ENDED, outcome=outcome, outputs=trees)

    def publish(self) -> None:
        """Push the new metering entries to the federation."""
        assert self.region is not None
        self.background.run(self.log.publish(self.region.channel))

    # --- clients ---------------------------------------------------------------------------------

    def client(self, identity: str = "project/demo/ann", **options: Any) -> Client:
        options.setdefault("timeouts", Timeouts(retry_s=10.0, stream_s=20.0))
        context = self.contexts(identity).get("test")
        return Client(context.federation(), project=context.project, **options)

    def contexts(self, identity: str = "project/demo/ann") -> Contexts:
        context = Context(name="test", endpoint=self.port, identity=str(self.identity(identity)))
        return Contexts(self.path / "config.toml", "test", {"test": context})

    @property
    def attached_region(self) -> FakeRegion:
        assert self.region is not None, "call attach() first"
        return self.region

    def cli(
        self,
        *arguments: str,
        identity: str = "project/demo/ann",
        stdin: str = "",
        config: Path | None = None,
    ) -> Result:
        """Run the CLI in this process, with an identity or a configuration file."""
        default_config = self.path / f"config-{identity.replace('/', '-').replace(':', '-')}.toml"
        Contexts(default_config, "test", self.contexts(identity).by_name).save()
        environment = {"INTERTIE_CONFIG": str(config or default_config), "INTERTIE_WIDTH": None}
        # Use a thread, because asyncio.run would unset pytest-asyncio's loop in the main thread.
        invoked = self.commands.submit(
            CliRunner().invoke, app, list(arguments), input=stdin, env=environment
        )
        result = invoked.result(60)
        check_output(arguments, result.stdout)
        return result

    def ok(self, *arguments: str, **options: Any) -> str:
        """Run the CLI, assert that it succeeds and return its stdout."""
        result = self.cli(*arguments, **options)
        assert result.exit_code == 0, result.output
        return result.stdout

    def json(self, *arguments: str, **options: Any) -> Any:
        return json.loads(self.ok(*arguments, "-o", "json", **options))

    def task_file(self, name: str, text: str = NOOP) -> str:
        path = self.path / f"{name}.yaml"
        path.write_text(text.format(name=name))
        return str(path)

    def submit(self, name: str, *arguments: str, text: str = NOOP) -> str:
        """Submit a task with the CLI and return its full name."""
        return self.ok("submit", self.task_file(name, text), "-q", *arguments).strip()

    def wait_until_final(self, task: str) -> dict[str, Any]:
        """Wait until the task is in a final state."""

        def final() -> dict[str, Any] | None:
            task_json: dict[str, Any] = self.json("task", "show", task)
            state = task_json["state"].removeprefix("TASK_STATE_")
            return task_json if state in ("SUCCEEDED", "FAILED", "CANCELLED") else None

        final_task = eventually_sync(final, what=f"the end of {task}")
        assert final_task is not None
        return final_task
