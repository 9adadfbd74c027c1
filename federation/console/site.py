"""The sections of the federation's console."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from federation.config import OidcSection
from federation.console.pages import admin, billing, overview, region, services, tasks, workspaces
from federation.domain.core import FederationCore
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from serverlib.console.sessions import ConsoleSessions
from serverlib.console.visit import ConsoleSite, NavigationSection
from serverlib.rpc.server import Server

SECTIONS: tuple[NavigationSection, ...] = (
    overview.SECTION,
    tasks.SECTION,
    workspaces.SECTION,
    services.SECTION,
    billing.SECTION,
    region.SECTION,
    admin.SECTION,
)

SITE = ConsoleSite(sections=SECTIONS, templates=Path(__file__).parent / "templates")


def make_site(
    oidc: OidcSection,
    sessions: ConsoleSessions,
    api: Server,
    clock: Clock,
    read_core: Callable[[], FederationCore],
) -> ConsoleSite:
    """Return `SITE`, with single sign-on if a provider is configured."""
    site = replace(SITE, is_one_free_region=partial(_is_one_free_region, read_core))
    if not oidc.issuer:
        return site
    from federation.console.oidc import OidcLogin  # slow to import

    return replace(site, login_pages=OidcLogin(oidc, sessions, api, clock).pages)


def _is_one_free_region(read_core: Callable[[], FederationCore]) -> bool:
    """Return whether only one region has ever joined, and has published a tariff without prices."""
    try:
        core = read_core()
    except IntertieError:  # The page itself reports that the store is unavailable.
        return False
    if len(core.registry.records) != 1:
        return False
    (region,) = core.registry.records
    tariff = core.router.prices.by_region.get(region)
    return tariff is not None and not (tariff.rates or tariff.rules)
