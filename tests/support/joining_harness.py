"""Harness for enrollment tests: real servers, driven through the CLI.

The CLI starts its own event loops, so the servers run on a loop in a background thread.
"""

import asyncio
import json
import tempfile
import threading
from collections.abc import Coroutine
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeVar

import uvloop
from typer.testing import CliRunner, Result

from edge_agent.app import Application as AgentApplication
from edge_agent.config import Config as AgentConfig
from federation.app import Application
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.app import app
from intertie.identity.ca_files import load_authority
from intertie.identity.issue import issue
from intertie.identity.load import CERT, KEY, write_identity
from intertie.identity.load import load as load_identity
from intertie.identity.pending_key import load_or_create_key
from intertie.sdk.contexts import Context, Contexts, load_contexts
from intertie.transport.renewal import hosts_of
from regional.app import Application as RegionalApplication
from regional.config import Config as RegionalConfig
from serverlib.config import load
from tests.support.pki import FederationPki
from tests.support.waiting import WAIT_TIMEOUT_S

T = TypeVar("T")
JURISDICTION = "DE/DE-HE/fra1"


class Background:
    """An event loop in a thread."""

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


@dataclass
class JoinHarness:
    """A federation with an administrator, and the regions and agents that a test starts."""

    path: Path
    pki: FederationPki
    background: Background
    replica: Application
    regions: list[RegionalApplication] = field(default_factory=list)
    agents: list[AgentApplication] = field(default_factory=list)
    directories: list[Path] = field(default_factory=list)

    @property
    def endpoint(self) -> str:
        return self.replica.join_address

    def cli(self, *arguments: str, config: str = "admin.toml", expect: int = 0) -> Result:
        """Run a CLI command with the given contexts file, and check its exit code."""
        environment = {"INTERTIE_CONFIG": str(self.path / config), "COLUMNS": "200"}
        result = CliRunner().invoke(app, list(arguments), env=environment)
        assert result.exit_code == expect, result.output
        return result

    def json(self, *arguments: str, config: str = "admin.toml") -> Any:
        return json.loads(self.cli(*arguments, "-o", "json", config=config).stdout)

    def token(self, role: str, *arguments: str, config: str = "admin.toml") -> str:
        argv = ("admin", "token", "create", "--role", role, *arguments, "-o", "name")
        result = self.cli(*argv, config=config)
        return result.stdout.strip()

    def join(
        self, token: str, *arguments: str, config: str = "other.toml", expect: int = 0
    ) -> Result:
        argv = ("join", token, "--endpoint", self.endpoint, *arguments)
        return self.cli(*argv, config=config, expect=expect)

    def join_region(self, token: str, directory: Path, *arguments: str, expect: int = 0) -> Result:
        argv = ("--dir", str(directory), "--jurisdiction", JURISDICTION, "--host", "localhost")
        config = f"{directory.name}.toml"
        terms = () if "--lend" in arguments else ("--lend", "100%", "--free")
        return self.join(token, *argv, *terms, *arguments, config=config, expect=expect)

    def serve_region(self, directory: Path) -> RegionalApplication:
        """Start a scheduler from the configuration that `intertie join` wrote."""
        flags = [
            "listen=127.0.0.1:0",
            "enrollment.listen=127.0.0.1:0",
            "enrollment.endpoints=[]",
            "enrollment.join_endpoints=[]",
            *("gateway.listen=127.0.0.1:0", "gateway.advertise="),
            *("beacon.listen=127.0.0.1:0", "beacon.advertise="),
            "log.heartbeat=1s",
            "audit.every=1s",
            "timing.agent_lease=90s",
            "timing.unknown_after=30s",
            "timing.heartbeat=200ms",
            "timing.kill=500ms",
            "timing.notice=0",
            "timing.summary_interval=200ms",
        ]
        config = load(RegionalConfig, file=directory / "config.toml", flags=flags, environment={})
        region = RegionalApplication(config)
        self.background.run(region.start())
        self.regions.append(region)
        return region

    def stop_region(self, region: RegionalApplication) -> None:
        self.background.run(region.stop())
        self.regions.remove(region)

    def start_region_with_node(self) -> RegionalApplication:
        """Join and start the region `eu`, and join the node `n1` without starting it."""
        self.join_region(self.token("region", "--region", "eu", "--pre-approved"), self.path / "eu")
        region = self.serve_region(self.path / "eu")
        self.use_region_address("eu", region)
        self.join_node(self.token("node", config="eu.toml"), self.path / "n1", region, "n1")
        return region

    def join_user(self, name: str = "ann") -> Path:
        """Join a member of `demo` with contexts in `<name>.toml`, and return its identity."""
        self.join(self.token("client", "--project", "demo", "--name", name), config=f"{name}.toml")
        return Path(load_contexts(self.path / f"{name}.toml").get().identity)

    def task_state(self, name: str, config: str = "ann.toml") -> str:
        return str(self.json("task", "show", name, config=config)["state"])

    def use_region_address(self, region: str, application: RegionalApplication) -> None:
        """Point the operator's context at the port that the scheduler actually bound."""
        contexts = load_contexts(self.path / f"{region}.toml")
        context = contexts.get()
        assert context.region is not None, "joining writes the region's own server"
        access = replace(context.region, endpoint=application.address)
        contexts.with_context(replace(context, region=access), use=True).save()

    def join_node(
        self, token: str, directory: Path, region: RegionalApplication, node: str, expect: int = 0
    ) -> Result:
        argv = ("join", token, "--endpoint", region.join_address, "--dir", str(directory))
        return self.cli(*argv, "--node", node, config="node.toml", expect=expect)

    def serve_agent(self, directory: Path) -> AgentApplication:
        flags = [
            "timing.kill=500ms",
            "uid_base=0",
            "sandbox.guests_without_sandbox=true",  # root with uid_base=0 has no sandbox
            "sandbox.veth=false",
            "task.cgroup=none",
            f"state_dir={self.short_state_dir()}",
        ]
        config = load(AgentConfig, file=directory / "config.toml", flags=flags, environment={})
        agent = AgentApplication(config.as_settings())
        self.background.run(agent.start())
        self.agents.append(agent)
        return agent

    def short_state_dir(self) -> Path:
        """Create a state directory whose path is short enough for a Unix socket."""
        path = Path(tempfile.mkdtemp(prefix="agent-"))
        self.directories.append(path)
        return path

    def nodes(self, config: str) -> list[str]:
        """Return the nodes that have connected since the region started."""
        return [
            node["name"].removeprefix("nodes/")
            for node in self.json("pool", "node", "list", config=config)["nodes"]
            if "capability" in node
        ]

    def reachability(self, region: str) -> str:
        listed = self.json("region", "list")["regions"]
        by_name = {each["name"]: each["reachability"] for each in listed}
        return str(by_name.get(f"regions/{region}", ""))


def write_contexts(path: Path, pki: FederationPki, endpoint: str) -> None:
    admin = Context(name="root", endpoint=endpoint, identity=str(pki.directory("admin/root")))
    Contexts(path, "root", {"root": admin}).save()


def expire(identity: Path, ca: Path, days: int = 31) -> str:
    """Replace a certificate with one that was issued `days` ago, and return its serial."""
    own, now = load_identity(identity, "intertie.example").identity, SystemClock().now()
    assert own.spiffe_id is not None
    key, _ = load_or_create_key(identity / KEY)
    authority = load_authority(ca, "intertie.example", own.region)
    then = changed(now, utc_ms=now.utc_ms - days * 86_400_000)
    hosts = ("localhost",) if "localhost" in hosts_of((identity / CERT).read_bytes()) else ()
    issued = issue(
        authority,
        own.spiffe_id,
        key.public_key(),
        then,
        hosts=hosts,
        serial=own.serial,
        location=own.location,
    )
    write_identity(identity, key, issued)
    return own.serial
