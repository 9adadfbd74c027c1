"""Change the gateway's configuration without ending the requests of other projects.

Each reload leaves an old worker until its last connection ends, and any project can cause reloads.
"""

import os
import signal
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf

from intertie.base.interfaces import NS_PER_S
from intertie.base.logs import logger
from intertie.base.values import changed
from regional.adapters.serving.files import BUCKETS_MAP, GatewaySettings, access_maps
from serverlib.haproxy.process import HAProxy, Stat

MAX_OLD_WORKERS = 50
RELOAD_INTERVAL_NS = 30 * NS_PER_S
"""The time between reloads while half of `MAX_OLD_WORKERS` have requests."""

_log = logger(__name__)


class GatewayWorkers:
    """Applies settings to HAProxy, and limits its old workers. Methods raise OSError.

    Attributes:
        loaded: The settings with which the current worker started.
    """

    def __init__(self, proxy: HAProxy) -> None:
        self.loaded: GatewaySettings | None = None
        self._proxy = proxy
        self._applied: GatewaySettings | None = None
        self._loaded_ns = 0
        self._is_crowded = False
        self._has_failed = False

    async def apply(
        self,
        settings: GatewaySettings,
        files: Callable[[], Mapping[str, str]],
        now_ns: int,
        *,
        must_reload: bool = False,
    ) -> bool:
        """Apply keys and bans at once, and the rest when a reload is allowed.

        `files` renders the settings, and `now_ns` is boot time. Returns whether it has reloaded.
        After a failed reload, the current worker stays in use and the next call tries again.
        """
        must_reload |= self._has_failed
        if self.loaded is not None and self._proxy.is_running and not must_reload:
            must_wait = self._is_crowded and now_ns < self._loaded_ns + RELOAD_INTERVAL_NS
            new_bans = settings.banned_ids - self.loaded.banned_ids
            if any(banned.endswith("/scheduler") for banned in new_bans):
                must_wait = False  # Only a reload stops the requests to a banned region.
            if must_wait or _without_access(settings) == _without_access(self.loaded):
                await self._update_access(settings)
                return False
        try:
            await self._proxy.load(files(), keep=BUCKETS_MAP)
        except (OSError, ValueError) as exc:
            if not self._proxy.is_running:
                raise
            _log.warning("the gateway's proxy keeps its previous routes", error=str(exc))
            self._has_failed = True
            await self._update_access(settings)
            return False
        self._has_failed = False
        self.loaded = self._applied = settings
        self._loaded_ns = now_ns
        return True

    async def _update_access(self, settings: GatewaySettings) -> None:
        if settings != self._applied:
            self._applied = None  # A failure can leave the maps half changed.
            for name, values in access_maps(settings).items():
                await self._proxy.update_map(name, values, keeps_values=name == BUCKETS_MAP)
            self._applied = settings

    async def maintain(self, stats: Sequence[Stat]) -> None:
        """Reroute queued requests whose replicas are gone, and stop a surplus old worker."""
        projects = {row.worker: set[str]() for row in stats if not row.is_current}
        for row in stats:
            if row.active and not row.is_current:
                projects[row.worker].add(row.backend.partition(".")[0])
            if row.server == "BACKEND" and row.status == "DOWN" and row.queued:
                # A server takes the whole queue when it comes up (reroute.cfg.j2).
                state = f"set server {row.backend}/next state"
                await self._proxy.send(row.worker, f"{state} ready", f"{state} maint")
        self._is_crowded = sum(map(bool, projects.values())) >= MAX_OLD_WORKERS // 2
        if len(projects) > MAX_OLD_WORKERS:
            for worker, names in projects.items():  # Some backends are shared by all projects.
                keys = await self._proxy.table_keys(worker, "projects")
                names.update(key.partition("/")[0] for key in keys)
            worker = surplus_worker(projects)
            _log.warning("stopping an old worker of the proxy", used_by=sorted(projects[worker]))
            with suppress(ProcessLookupError):
                os.kill(worker, signal.SIGTERM)


def surplus_worker(projects: Mapping[int, set[str]]) -> int:
    """Return an idle worker, or else one whose projects each keep the most workers alive.

    `projects` has the projects with requests in each worker, oldest worker first.
    """
    held = Counter(name for names in projects.values() for name in names)
    return max(projects, key=lambda pid: min((held[name] for name in projects[pid]), default=inf))


def _without_access(settings: GatewaySettings) -> GatewaySettings:
    routes = tuple(changed(route, key_sha256s=(), key_limits={}) for route in settings.routes)
    return settings._replace(routes=routes, banned_ids=frozenset(), banned_serials=frozenset())
