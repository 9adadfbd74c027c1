"""Render HAProxy's configuration from Jinja templates, and find the program."""

import functools
import os
import re
import resource
import socket
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

from intertie.base.programs import find_program, program
from intertie.errors import Reason, error

if TYPE_CHECKING:
    import jinja2

MIN_VERSION = (2, 6)
"""Older versions cannot add servers with health checks at run time."""
MAX_CONNECTIONS = 10_000
"""Per process. Each connection needs two file descriptors, so a low limit on those reduces it."""
_PLAIN = re.compile(r"[A-Za-z0-9_.:/@%,=?&+~\[\] -]*")
"""No line break, quote, comment, escape, variable or command separator."""
_MAX_TIMEOUT_MS = 24 * 86_400_000


def installation_problem() -> str:
    """Return why this machine cannot run HAProxy and the remedy, or "" if it can."""
    for name, package in (
        ("haproxy", "haproxy"),
        ("setpriv", "util-linux"),
        ("nsenter", "util-linux"),
    ):
        if not find_program(name):
            return f"{name} is not installed; run apt install {package}"
    text = subprocess.run([program("haproxy"), "-vv"], capture_output=True, check=False).stdout
    version = tuple(map(int, re.findall(rb"\d+", text)[:2]))
    if version < MIN_VERSION or b"+LUA" not in text or b"+OPENSSL" not in text:
        return "haproxy is unsuitable; install version 2.6 or newer, with OpenSSL and Lua"
    return ""


def bind(address: str, setting: str) -> socket.socket:
    """Bind `host:port` for HAProxy. The socket refuses connections until HAProxy first starts.

    Raises:
        IntertieError: CONFIG_INVALID, which names `setting`.
    """
    host, _, port = address.rpartition(":")
    listener = socket.socket(socket.AF_INET6 if host.startswith("[") else socket.AF_INET)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host.strip("[]"), int(port)))
    except (OSError, OverflowError, ValueError) as exc:
        listener.close()
        raise error(
            Reason.CONFIG_INVALID,
            f"{setting}: cannot listen on {address}: {exc}.",
            remedy="Set a free port on an address of this machine, as host:port.",
        ) from exc
    return listener


def der_pattern(uri: str, *, is_prefix: bool = False) -> str:
    """Return the upper-case hex of a URI as a certificate encodes it (RFC 5280, 4.2.1.6).

    HAProxy before 3.1 cannot read subject alternative names, so rules search the whole certificate.
    That is safe only together with a check of the issuer, which chooses all other bytes.
    """
    header = b""
    if not is_prefix and len(uri) < 0x100:  # The tag and the length make the match exact.
        header = bytes([0x86, len(uri)] if len(uri) < 0x80 else [0x86, 0x81, len(uri)])
    return (header + uri.encode()).hex().upper()


def plain(value: object) -> str:
    """Return a value as text that cannot end its line or its command. Raises ValueError."""
    text = str(value)
    if not _PLAIN.fullmatch(text):
        raise ValueError(f"{text[:80]!r} cannot be part of HAProxy's configuration")
    return text


def render(template: Path, **values: object) -> str:
    """Render a template. Every value that it prints must pass `plain`."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    values |= {
        "is_root": os.geteuid() == 0,
        "max_connections": min(MAX_CONNECTIONS, max_files // 2),
    }
    return _environment(template.parent).get_template(template.name).render(values)


@functools.cache
def _environment(directory: Path) -> jinja2.Environment:
    import jinja2  # Only processes that serve requests pay for the import.

    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader([directory, Path(__file__).parent]),
        undefined=jinja2.StrictUndefined,
        finalize=plain,
        autoescape=False,  # noqa: S701 - not HTML; `plain` rejects what would need escaping
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    environment.filters["ms"] = lambda ms: f"{min(max(int(ms), 1), _MAX_TIMEOUT_MS)}ms"
    return environment
