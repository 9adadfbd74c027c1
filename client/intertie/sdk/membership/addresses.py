"""Replace the address of a federation or a region in the files of this machine."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from intertie.errors import invalid
from intertie.identity.authority import is_address
from intertie.identity.hosts import check_host_syntax
from intertie.identity.load import JOIN_ENDPOINTS, read_join_endpoints
from intertie.identity.sudo import ServerUser
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.config_file import (
    describe_changes,
    edit_config,
    read_config,
    rewrite_file,
)
from intertie.sdk.membership.endpoints import check_endpoint, host_of, port_of

_ADDRESS_SETTINGS = (
    "scheduler",
    "federation.endpoints",
    "enrollment.endpoints",
    "enrollment.join_endpoints",
    "gateway.advertise",
    "gateway.services_advertise",
    "beacon.advertise",
    "replicas.address",
)


@dataclass(frozen=True, slots=True)
class AddressChange:
    """An old and a new address. Both are HOST, which keeps the ports, or both are HOST:PORT.

    Raises:
        IntertieError: INVALID_FIELD if an address is malformed.
    """

    old: str
    new: str

    def __post_init__(self) -> None:
        if _has_port(self.old) != _has_port(self.new):
            raise invalid("NEW", "must have a port if, and only if, OLD has one.")
        check = check_endpoint if _has_port(self.old) else check_host_syntax
        check(self.old, "OLD")
        check(self.new, "NEW")

    def apply(self, address: str) -> str:
        """Return HOST:PORT after the change."""
        if host_of(address).strip("[]").lower() == self.old:
            host = f"[{self.new}]" if ":" in self.new else self.new
            return f"{host}:{port_of(address)}"
        return self.new if address.lower() == self.old.lower() else address

    def in_contexts(self) -> list[str]:
        """Change this user's contexts and their identities. Return a line for each change."""
        contexts = load_contexts(missing_ok=True)
        lines = []
        for before in contexts.by_name.values():
            after = replace(before, endpoint=self.apply(before.endpoint))
            lines += self._in_identity(Path(before.identity).expanduser())
            if (region := before.region) is not None:
                after = replace(after, region=replace(region, endpoint=self.apply(region.endpoint)))
                lines += self._in_identity(Path(region.identity).expanduser())
            if after != before:
                contexts = contexts.with_context(after, use=False)
                contexts.save()
                lines.append(f"changed the context {after.name} in {contexts.path}")
        return lines

    def in_service(self, config: Path) -> list[str]:
        """Change a service's configuration and identity. Return a line for each change."""
        current = read_config(config)
        lines = describe_changes(config, edit_config(config, self._settings(current)))
        if identity := current.get("identity_dir"):
            with ServerUser(config, Path(identity)) as user:
                lines += user.call(self._in_identity, Path(identity))
        return lines

    def _settings(self, current: Mapping[str, Any]) -> dict[str, object]:
        settings: dict[str, object] = {}
        for name in _ADDRESS_SETTINGS:
            value = current.get(name)
            if isinstance(value, list):
                settings[name] = [self.apply(address) for address in value]
            elif value:
                settings[name] = self.apply(value)
        url = urlsplit(current.get("console.url", ""))
        if _has_port(url.netloc):
            settings["console.url"] = url._replace(netloc=self.apply(url.netloc)).geturl()
        elif url.netloc == self.old:
            settings["console.url"] = url._replace(netloc=self.new).geturl()
        return settings

    def _in_identity(self, directory: Path) -> list[str]:
        before = read_join_endpoints(directory)
        after = [self.apply(address) for address in before]
        if after == before:
            return []
        file = directory / JOIN_ENDPOINTS
        rewrite_file(file, "\n".join(after))
        return [f"changed {file}"]


def _has_port(address: str) -> bool:
    return ":" in address and not is_address(address)
