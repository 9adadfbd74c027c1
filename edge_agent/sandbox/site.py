"""What tasks and helpers get of the site's `[network]` table. No I/O."""

import hmac
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

from intertie.base.values import Value
from intertie.model.site_network import MIRROR_KINDS, NO_INDEX, PACKAGES, SiteNetwork
from serverlib.model.agent_session import StartRun
from serverlib.model.egress import EgressRule, parse_egress_rule

SITE_DIRECTORY = "/dev/site"
"""Has `CA_FILE` and `REGISTRIES_FILE` in every sandbox, if the site has a table."""
CA_FILE = "ca.pem"
REGISTRIES_FILE = ".config/containers/registries.conf.d/mirrors.conf"
INDEX_ONLY = ".index"
"""Ends the name of a proxy user that may reach only the node's package servers."""


class RelayAddress(Value, frozen=True):
    """The loopback port of the node's relay to the proxy, and the key of its users' passwords."""

    port: int = 0
    key: str = ""

    def login(self, user: str) -> str:
        """Return `USER:PASSWORD`. It keeps other users of the host out."""
        return f"{user}:{hmac.digest(self.key.encode(), user.encode(), 'sha256')[:16].hex()}"

    def url(self, user: str) -> str:
        """Return the value of `https_proxy`."""
        return f"http://{self.login(user)}@127.0.0.1:{self.port}"


def proxy_user(command: StartRun) -> str:
    """Return a run's name as a user of the relay."""
    return f"{command.task}/runs/{command.run}".replace("/", ".")


def run_of(user: str) -> str:
    """Return the name of the run of a `proxy_user`."""
    return user.removesuffix(INDEX_ONLY).replace(".", "/")


def with_mirrors(env: Mapping[str, str], network: SiteNetwork) -> dict[str, str]:
    """Return the operator's variables, with the mirrors in place of other servers."""
    env = dict(env)
    for key, kind in MIRROR_KINDS.items():
        if url := network.mirrors.get(key):
            env = {name: value for name, value in env.items() if name not in kind.all_variables}
            env |= {"PIP_NO_INDEX": "1"} if url == NO_INDEX else dict.fromkeys(kind.variables, url)
    index = urlsplit(network.mirrors.get(PACKAGES, ""))
    if index.scheme == "http":  # pip would ignore it.
        host = index.netloc.rpartition("@")[2]
        env["PIP_TRUSTED_HOST"] = f"{env.get('PIP_TRUSTED_HOST', '')} {host}".strip()
    return env


def registries_conf(network: SiteNetwork) -> str:
    """Return the mirrors of registries as in containers-registries.conf(5)."""
    lines = []
    for registry in sorted(network.mirrors.keys() - MIRROR_KINDS.keys()):
        scheme, _, location = network.mirrors[registry].rstrip("/").partition("://")
        lines += ["[[registry]]", f'location = "{registry}"']
        if location != registry:
            lines += ["[[registry.mirror]]", f'location = "{location}"']
        lines.append(f"insecure = {'true' if scheme == 'http' else 'false'}")
    return "\n".join(lines)


def server_of(text: str) -> EgressRule | None:
    """Return the host and port of a URL, or None if it has no valid ones."""
    with suppress(ValueError):
        url = urlsplit(text)
        if url.hostname:
            port = url.port or (443 if url.scheme == "https" else 80)
            return parse_egress_rule(f"{url.hostname}:{port}")
    return None
