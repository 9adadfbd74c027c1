"""Check and split addresses of the form HOST:PORT."""

import re

from intertie.errors import invalid


def check_endpoint(address: str, option: str) -> None:
    """Raise INVALID_FIELD for `option` unless the address is HOST:PORT."""
    found = re.fullmatch(r"(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", address, re.ASCII)
    if found is None or int(found[1]) >= 1 << 16:
        raise invalid(option, f"{address[:80]!r} is not HOST:PORT.")


def host_of(address: str) -> str:
    """Return the host of HOST:PORT."""
    return address.rpartition(":")[0]


def port_of(address: str) -> str:
    """Return the port of HOST:PORT."""
    return address.rpartition(":")[2]
