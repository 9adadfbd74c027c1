"""Fill the `[network]` table of a new server from the variables of the shell that sets it up."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from intertie.base import lookup
from intertie.base.system_trust import SYSTEM_BUNDLES
from intertie.errors import IntertieError
from intertie.model.site_network import CA_VARIABLES, MIRROR_KINDS
from intertie.transport.proxy import bypassed_in_environment, proxy_in_environment

_URL_WITHOUT_LOGIN = re.compile(r"https?://[^@\s]+")


def proxy_settings(own_hosts: Sequence[str] = ()) -> dict[str, object]:
    """Return `proxy` and `no_proxy`, if there is a proxy. Raises CONFIG_INVALID."""
    proxy = proxy_in_environment()
    direct = list(dict.fromkeys([*bypassed_in_environment(), *own_hosts]))
    return {"proxy": proxy.url, "no_proxy": direct} if proxy else {}


def network_settings(
    own_hosts: Sequence[str], *, with_mirrors: bool
) -> tuple[dict[str, object], list[str]]:
    """Return the table, and lines for the user."""
    lines = []
    try:
        table = proxy_settings(own_hosts)
    except IntertieError as exc:
        table = {}
        lines.append(f"warning: the proxy is not copied: {exc.message}")
    for name in CA_VARIABLES:
        path = os.environ.get(name, "")
        # A region's nodes may lack a CA that its host has installed for the proxy.
        if lookup.is_file(Path(path)) and (table or path not in SYSTEM_BUNDLES):
            table.setdefault("ca_file", str(Path(path).absolute()))
    mirrors: dict[str, str] = {}
    for key, kind in MIRROR_KINDS.items() if with_mirrors else ():
        for name in filter(os.environ.get, kind.all_variables):
            if _URL_WITHOUT_LOGIN.fullmatch(os.environ[name]):
                mirrors.setdefault(key, os.environ[name])
            else:
                lines.append(
                    f"{name} is not copied: tasks may see only an HTTP URL without a login"
                )
    if mirrors:
        table["mirrors"] = mirrors
    return table, [*describe_network(table), *lines]


def describe_network(table: Mapping[str, object]) -> list[str]:
    """Return a line for the user. It has no values, because the proxy's may hold a password."""
    return [f"copied from the environment to [network]: {', '.join(table)}"] if table else []
