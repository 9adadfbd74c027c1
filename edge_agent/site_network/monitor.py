"""Apply the site's `[network]` table to a node, and follow which sources it reaches."""

import asyncio
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.domain.settings import AgentSettings
from edge_agent.sandbox.runtime import NO_NETWORK, Sandbox
from edge_agent.sandbox.site import RelayAddress
from edge_agent.site_network.probes import probe_sources
from edge_agent.site_network.relay import ProxyRelay
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import write_private
from intertie.model.agent_session import StartRun
from intertie.model.pool import NodeCapability
from intertie.model.site_network import SOURCE_TAGS, SiteNetwork, sources_of

PROBE_INTERVAL_S = 60
RECOVERY_INTERVAL_S = 10
_FILE = "site-network.json"
_MAX_PROBLEM_CHARS = 300

_log = logger(__name__)


class SavedSite(Value, frozen=True):
    """What running tasks need from an agent that restarts while its region is unreachable."""

    inherited: SiteNetwork = SiteNetwork()
    relay: RelayAddress = RelayAddress()

    @classmethod
    def read(cls, state_dir: str) -> "SavedSite | None":
        """Return None if the agent has never attached. Blocks."""
        with suppress(OSError, msgspec.DecodeError):
            saved: SavedSite = msgspec.json.decode(Path(state_dir, _FILE).read_bytes(), type=cls)
            return saved
        return None


class SiteMonitor:
    """Owns the relay and the probes. It calls `on_change` when `advertise` has a new result.

    It probes the sources that the table configures. It probes others only after a run could not
    reach them, so that an idle node at an open site contacts nobody.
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
        """Apply the table of the region's welcome."""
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
        return changed(
            node, sandbox_tags={**node.sandbox_tags, **tags}, problems={**node.problems, **problems}
        )

    async def find_outage(self, command: StartRun, failure: IntertieError) -> str:
        """Return why the site cannot reach a source of a run that failed to stage, or ""."""
        sources = set(sources_of(command.execution, (*command.data, *command.model_weights)))
        if failure.reason is not Reason.UNREACHABLE:
            sources &= self._configured
        await self._probe(sources)
        return next(filter(None, map(self._problems.get, sorted(sources))), "")

    @property
    def _configured(self) -> set[str]:
        site = self._sandbox.site
        return {*site.mirrors, *(SOURCE_TAGS if site.proxy else ())}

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
