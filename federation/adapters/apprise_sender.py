"""A program that sends one message through Apprise. It reads and prints one JSON object.

The URL and the server behind it are a tenant's. A process of its own can be killed when it hangs,
and can check each name and address at the moment of use (PEP 578), so DNS cannot change in between.
"""

import json
import logging
import resource
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import partial
from ipaddress import IPv6Address, ip_address, ip_network
from pkgutil import resolve_name
from typing import Any

from apprise import AppriseAsset, LogCapture

from intertie.transport.proxy import is_bypassed, join_host_port, parse_proxy

_MAIL = ("email:NotifyEmail", ("to", "from", "name", "user", "pass", "smtp", "mode"))
_WEBHOOK = ("custom_json:NotifyJSON", ("+authorization", "-*"))
_SCHEMES: dict[str, tuple[str, Sequence[str]]] = {
    "mailto": _MAIL,
    "mailtos": _MAIL,
    "json": _WEBHOOK,
    "jsons": _WEBHOOK,
    "slack": ("slack:NotifySlack", ("to",)),
    "dingtalk": ("dingtalk:NotifyDingTalk", ("to", "secret")),
    "feishu": ("feishu:NotifyFeishu", ()),
}
"""The plug-in and the permitted options. Others read files, follow redirects or weaken TLS."""
_NAT64 = ip_network("64:ff9b::/96")
_MAX_DATA_BYTES = 256 << 20


class _RefusedError(BaseException):
    """Not an `Exception`, which the libraries would catch."""


def is_public(text: str) -> bool:
    """Return whether an IP address, or the IPv4 address inside it, is on the internet."""
    address = ip_address(text)
    if isinstance(address, IPv6Address):
        if address.is_site_local:
            return False
        translated = ip_address(address.packed[-4:]) if address in _NAT64 else None
        address = address.ipv4_mapped or address.sixtofour or translated or address
    return address.is_global and not (address.is_multicast or address.is_reserved)


class _ConnectionGuard:
    """An audit hook that enforces the `notifications` section of the configuration."""

    def __init__(self, hosts: Sequence[str], internal_hosts: Sequence[str]) -> None:
        self._hosts = hosts
        self._internal_hosts = internal_hosts
        self._is_calling_proxy = False
        self.server = ""

    def __call__(self, event: str, args: tuple[Any, ...]) -> None:
        if self._is_calling_proxy:
            return
        if event == "socket.getaddrinfo":
            host = str(args[0]).lower()
            self.server = join_host_port(host, args[1])
            if self.server not in self._internal_hosts and not _matches(host, self._hosts):
                raise _RefusedError(f"{self.server} is not in notifications.hosts")
        elif event == "socket.connect":
            self._check_address(args[1][0])

    def _check_address(self, address: str) -> None:
        if self.server not in self._internal_hosts and not (self.server and is_public(address)):
            raise _RefusedError(
                f"{self.server} is internal, and is not in notifications.internal_hosts"
            )

    def connect(
        self, network: Mapping[str, Any], server: tuple[str, int], timeout_s: float, **_: object
    ) -> socket.socket:
        """Connect through the proxy. It gets the checked address of a name that a user chose."""
        host, port = server
        target = join_host_port(host, port)
        if target in self._internal_hosts or is_bypassed(target, network["no_proxy"]):
            return socket.create_connection(server, timeout_s)
        addresses = []
        with suppress(socket.gaierror):
            addresses = [str(each[4][0]) for each in socket.getaddrinfo(host, port)]
        for address in addresses:
            self._check_address(address)
        if not (network["trust_proxy_dns"] or host in self._hosts):
            if not addresses:
                raise _RefusedError(f"{host} has no address here; see network.trust_proxy_dns")
            host = addresses[0]
        self._is_calling_proxy = True
        try:
            return parse_proxy(network["proxy"], "network.proxy").connect(host, port, timeout_s)
        except OSError as exc:
            raise _RefusedError(f"cannot reach {target} through network.proxy: {exc}") from None
        finally:
            self._is_calling_proxy = False


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _check_dingtalk_answer(response: Any, **_: object) -> None:  # noqa: ANN401 - requests is Apprise's dependency
    """DingTalk rejects a message with status 200 and an error code, which Apprise does not read."""
    try:
        answer = response.json()
    except ValueError:
        raise _RefusedError(f"DingTalk sent no result (status {response.status_code})") from None
    if not isinstance(answer, dict) or answer.get("errcode"):
        raise _RefusedError(f"DingTalk rejected it: {answer}")


def _send(scheme: str, url: str, title: str, body: str) -> bool:
    if scheme not in _SCHEMES:
        raise _RefusedError(f"it must start with one of {'://, '.join(_SCHEMES)}://")
    name, options = _SCHEMES[scheme]
    plugin = resolve_name(f"apprise.plugins.{name}")  # `Apprise.add` would import all plug-ins.
    if not (arguments := plugin.parse_url(url.replace("/#", "/%23"))):  # As in /#channel.
        raise _RefusedError(f"it is not a valid URL for {scheme}")
    for option in arguments["qsd"]:
        if not _matches(option, options):
            permitted = ", ".join(options) or "none"
            raise _RefusedError(f"the option {option[:40]!r} is not permitted, only: {permitted}")
    asset = AppriseAsset(app_id="Intertie", app_desc="Intertie", http_redirects=False)
    fixed = {"asset": asset, "format": "text", "overflow": "split"}
    target = plugin(**arguments | fixed)
    # If one of several recipients failed, each retry would repeat the message to the others.
    if len(target) > 1:
        raise _RefusedError("it may have only one recipient; use a mailing list or a channel")
    if scheme == "dingtalk":
        requests = resolve_name("requests")
        requests.post = partial(requests.post, hooks={"response": _check_dingtalk_answer})
    return bool(target.notify(title=title, body=body))


def main() -> None:
    """Read `url`, `title`, `body`, `timeout_s` and settings. Print `address` and `problem`."""
    request = json.load(sys.stdin)
    signal.alarm(request["timeout_s"])  # It also ends a sender whose replica was killed.
    resource.setrlimit(resource.RLIMIT_DATA, (_MAX_DATA_BYTES, _MAX_DATA_BYTES))
    guard = _ConnectionGuard(request["hosts"], request["internal_hosts"])
    sys.addaudithook(guard)
    if request["network"]["proxy"]:  # With `https_proxy`, the guard would see only the proxy.
        connections = resolve_name("urllib3.util.connection")
        connections.create_connection = partial(guard.connect, request["network"])
    scheme = request["url"].partition("://")[0].lower()
    problem = ""
    with LogCapture(level=logging.WARNING, fmt="%(message)s") as log:  # type: ignore[no-untyped-call]  # no hints
        try:
            if not _send(scheme, request["url"], request["title"], request["body"]):
                problem = " ".join(log.getvalue().split()) or "the server did not accept it"
        except _RefusedError as exc:
            problem = str(exc)
        except MemoryError:
            problem = "the server's answer is too large"
        except TypeError, ValueError:  # Their messages quote tokens.
            problem = f"it is not a valid URL for {scheme}"
    json.dump({"address": f"{scheme}://{guard.server}", "problem": problem[:300]}, sys.stdout)


if __name__ == "__main__":
    main()
