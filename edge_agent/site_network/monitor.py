"""Apply the site's `[network]` table to a node, and follow which sources it reaches."""

import asyncio
import os
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.domain.events import Collect
from edge_agent.domain.settings import AgentSettings
from edge_agent.sandbox.runtime import NO_NETWORK, Sandbox
from edge_agent.sandbox.site import RelayAddress, proxy_user
from edge_agent.site_network.probes import probe_sources
from edge_agent.site_network.relay import ProxyRelay
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import write_private
from intertie.model.pool import NO_TASKS, NodeCapability
from intertie.model.site_network import (
    CONDA,
    MODELSCOPE_HUB,
    PACKAGES,
    SOURCE_TAGS,
    SiteNetwork,
    sources_of,
)
from serverlib.model.evidence import Evidence

PROBE_INTERVAL_S = 60
RECOVERY_INTERVAL_S = 10
UNCONFIGURED_TTL_S = 600
"""How long a source that the table does not configure counts as down."""
_NOT_ISOLATED = (
    "tasks could read the proxy's password, because they run as the agent's user without a "
    "sandbox; enable the sandbox, run the agent as root, or use a proxy without a password"
)
_FILE = "site-network.json"
_MAX_PROBLEM_CHARS = 300

_log = logger(__name__)


class SavedSite(Value, frozen=True):
    """What running tasks need from an agent that restarts while its region is unreachable."""

    inherited: SiteNetwork = SiteNetwork()
    relay: RelayAddress = RelayAddress()

    @classmethod
    def read(cls, state_dir: str) -> SavedSite | None:
        """Return None if the agent has never attached. Blocks."""
        with suppress(OSError, msgspec.DecodeError):
            saved: SavedSite = msgspec.json.decode(Path(state_dir, _FILE).read_bytes(), type=cls)
            return saved
        return None


class SiteMonitor:
    """Owns the relay and the probes. It calls `on_change` when `advertise` has a new result.

    It probes the sources that the table configures. It probes others only after a run could not
    reach them, so that an idle node at an open site contacts nobody. That result expires, because
    other tasks may have their own index or a cached image, and must not wait forever.
    """

    def __init__(
        self, settings: AgentSettings, sandbox: Sandbox, on_change: Callable[[], None]
    ) -> None:
        self._settings = settings
        self._sandbox = sandbox
        self._on_change = on_change
        self._relay = ProxyRelay(sandbox)
        self._saved: SavedSite | None = None
        self._problems: dict[str, str] = {}
        self._expires_s: dict[str, float] = {}
        self._exposes_password = False
        self._is_due = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Apply the table that the region sent last, and start probing."""
        self._saved = await asyncio.to_thread(SavedSite.read, self._settings.state_dir)
        saved = self._saved or SavedSite()
        self._sandbox.relay = saved.relay
        await self._apply(saved.inherited)
        self._task = asyncio.create_task(self._run(), name="probes of sources")

    async def stop(self) -> None:
        """Stop probing, and close the relay. Idempotent."""
        await cancel_and_wait(self._task)
        await self._relay.stop()

    async def inherit(self, network: SiteNetwork) -> None:
        """Apply the table of the region's welcome. Raises CONFIG_INVALID to refuse the session."""
        proxies = [network.proxy, self._settings.network.proxy]
        proxies += [url for name, url in os.environ.items() if name.lower().endswith("_proxy")]
        is_exposed = bool(self._sandbox.unavailable) and self._settings.first_uid is None
        exposes_password = is_exposed and any("@" in url for url in proxies)
        if exposes_password != self._exposes_password:
            self._exposes_password = exposes_password
            self._on_change()
        if self._exposes_password:
            raise error(Reason.CONFIG_INVALID, f"The node takes no tasks: {_NOT_ISOLATED}.")
        await self._apply(network)
        saved = SavedSite(network, self._sandbox.relay)
        # A pilot never restarts, and its tasks may have its user.
        if saved != self._saved and self._settings.pilot_grace_ms is None:
            path = Path(self._settings.state_dir, _FILE)
            try:
                await asyncio.to_thread(write_private, path, msgspec.json.encode(saved))
                self._saved = saved
            except (OSError, IntertieError) as exc:
                _log.warning("cannot save the region's [network] table", error=str(exc))

    def advertise(self, node: NodeCapability) -> NodeCapability:
        """Add the sources that the node cannot reach to its tags and problems."""
        tags = {tag: "false" for source, tag in SOURCE_TAGS.items() if source in self._problems}
        problems = {f"source {source}": why for source, why in self._problems.items()}
        if self._exposes_password:
            problems[NO_TASKS] = _NOT_ISOLATED
            node = changed(node, cpu=0, memory=0, devices=())
        return changed(
            node, sandbox_tags={**node.sandbox_tags, **tags}, problems={**node.problems, **problems}
        )

    async def explain_staging(self, sources: set[str], failure: IntertieError) -> str:
        """Return why the site cannot reach a source of a failed staging step, or ""."""
        is_unreachable = failure.reason is Reason.UNREACHABLE
        return await self._find_outage(sources if is_unreachable else sources & self._configured)

    async def explain_exit(self, run: Collect) -> str:
        """Return why the proxy or a mirror that a failed process has used is down, or ""."""
        if run.succeeded or run.evidence.keys() - {Evidence.LEFTOVERS}:
            return ""
        sources = self._relay.recent_sources(proxy_user(run.command))
        script = changed(run.command.execution, python=None, build=None)
        if not self._sandbox.site.proxy and PACKAGES in sources_of(script, ()):
            sources.add(PACKAGES)
        return await self._find_outage(sources & self._configured)

    async def _find_outage(self, sources: Collection[str]) -> str:
        expires_s = asyncio.get_running_loop().time() + UNCONFIGURED_TTL_S
        self._expires_s |= {source: expires_s for source in sources if source in SOURCE_TAGS}
        # A known outage counts even if it has just ended.
        if self._problems.keys().isdisjoint(sources):
            await self._probe(sources)
        return next(filter(None, map(self._problems.get, sorted(sources))), "")

    @property
    def _configured(self) -> set[str]:
        site = self._sandbox.site
        # Many sites do not offer conda or ModelScope, which is no problem of their nodes.
        return {
            *site.mirrors,
            *(SOURCE_TAGS.keys() - {CONDA, MODELSCOPE_HUB} if site.proxy else ()),
        }

    async def _apply(self, inherited: SiteNetwork) -> None:
        sandbox = self._sandbox
        network = self._settings.network.inheriting(inherited)
        if network == sandbox.site:
            return
        if network.proxy:
            port = await self._relay.listen(sandbox.relay.port)
            sandbox.relay = RelayAddress(port, sandbox.relay.key or secrets.token_hex(32))
        try:
            await asyncio.to_thread(sandbox.use_site, network)
        except OSError as exc:
            message = f"Cannot apply the [network] table: {exc}."
            raise error(Reason.CONFIG_INVALID, message, remedy="Check state_dir.") from None
        self._is_due.set()

    async def _run(self) -> None:
        while True:
            self._is_due.clear()
            now_s = asyncio.get_running_loop().time()
            for source in self._problems.keys() - self._configured:
                if self._expires_s.get(source, 0) <= now_s:
                    del self._problems[source]
                    self._on_change()
            await self._probe(self._configured | self._problems.keys())
            with suppress(TimeoutError):
                interval_s = RECOVERY_INTERVAL_S if self._problems else PROBE_INTERVAL_S
                async with asyncio.timeout(interval_s):
                    await self._is_due.wait()

    async def _probe(self, sources: Collection[str]) -> None:
        if not sources or self._sandbox.network == NO_NETWORK:
            return
        found = await probe_sources(self._sandbox, sources)
        before = self._problems
        results = (before | found).items()
        self._problems = {source: why[:_MAX_PROBLEM_CHARS] for source, why in results if why}
        if self._problems.keys() != before.keys():
            _log.warning("the unreachable sources have changed", unreachable=self._problems)
            self._is_due.set()
            self._on_change()
