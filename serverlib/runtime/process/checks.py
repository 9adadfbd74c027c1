"""What `--check` tries for every service, beyond validating its settings. It changes nothing."""

import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

from pydantic import BaseModel

from intertie.base import lookup
from intertie.errors import Reason, error
from intertie.identity.load import load
from serverlib.config import ConsoleSection, Settings


def check_listeners(config: Settings) -> None:
    """Raise CONFIG_INVALID if a listener could not start on this machine.

    The ports are not tried, because the service may be running.
    """
    used: dict[tuple[str, int], str] = {}
    for name, host, port in _listeners(config, ""):
        try:
            found = socket.getaddrinfo(host or None, 0, flags=socket.AI_PASSIVE)
            family, _, _, _, address = found[0]
            with socket.socket(family) as probe:
                probe.bind(address)
        except (OSError, UnicodeError) as exc:
            remedy = "Set an address of this machine."
            message = f"{name}: cannot listen on {host}: {exc}."
            raise error(Reason.CONFIG_INVALID, message, remedy=remedy) from None
        is_tcp = name != "beacon.listen"
        if port and is_tcp and (other := used.setdefault((host, port), name)) != name:
            message = f"{name}: port {port} is also used by {other}."
            raise error(Reason.CONFIG_INVALID, message, remedy="Set another port.")


def _listeners(section: BaseModel, prefix: str) -> Iterator[tuple[str, str, int]]:
    """Yield the setting, host and port of each listener that is enabled."""
    values = vars(section)
    for name, value in values.items():
        if isinstance(value, BaseModel):
            yield from _listeners(value, f"{prefix}{name}.")
        elif name == "metrics_host":
            yield name, value, values["metrics_port"]
        elif name.endswith("listen") and value:
            host, _, port = value.rpartition(":")
            yield prefix + name, host.strip("[]"), int(port)


def check_identity(directory: Path, trust_domain: str) -> None:
    """Raise if the identity cannot be loaded. One that does not exist yet is not checked."""
    if lookup.exists(directory):
        load(directory, trust_domain)


def check_console(console: ConsoleSection) -> None:
    """Raise CONFIG_INVALID if the console cannot use its certificate."""
    if console.listen:
        check_certificate("console", console.cert_file, console.key_file)


def check_certificate(section: str, cert_file: Path | None, key_file: Path | None) -> None:
    """Raise CONFIG_INVALID if a section names a certificate and a key that do not work together."""
    if cert_file is None:
        return
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert_file, key_file)
    except OSError as exc:
        message = f"{section}.cert_file: cannot be used with {section}.key_file: {exc}."
        raise error(Reason.CONFIG_INVALID, message) from None
