"""Client contexts, as in kubectl: each one names a federation and an identity.

    current = "dev"

    [contexts.dev]
    endpoint = "127.0.0.1:7400"          # the federation
    trust_domain = "intertie.example"
    identity = "~/.config/intertie/dev"  # key.pem cert.pem trust.pem
    project = "vision"                   # only if the certificate names no project

    [contexts.dev.region]                # only for operators
    id = "eu"
    endpoint = "127.0.0.1:7500"
    identity = "~/.config/intertie/eu-operator"

    [contexts.dev.beacons]               # optional overrides of advertised beacon addresses
    eu = "10.0.0.7:7900"

The file is `~/.config/intertie/config.toml`, or the path in INTERTIE_CONFIG. It contains paths to
keys, never the keys themselves.
"""

import os
import shlex
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, TypeVar

from intertie.base.text_input import read_start
from intertie.errors import Reason, error
from intertie.formats.toml_file import parse_toml
from intertie.identity.files import file_error, make_private_directory, write_private
from intertie.identity.load import CREDENTIAL_VARIABLE
from intertie.identity.spiffe import (
    check_trust_domain,
    federation_dns_name,
    parse,
    region_trust_domain,
)
from intertie.sdk.connection import Endpoint

VARIABLE = "INTERTIE_CONFIG"
DEFAULT_FILE = Path("~/.config/intertie/config.toml")
DEFAULT_TRUST_DOMAIN = "intertie.example"


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionAccess:
    """A region's endpoint and the operator's identity directory for it."""

    id: str
    endpoint: str
    identity: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """A federation and a client identity. `identity` is a directory and may start with `~`."""

    name: str
    endpoint: str
    identity: str
    trust_domain: str = DEFAULT_TRUST_DOMAIN
    server_name: str = ""
    project: str = ""
    region: RegionAccess | None = None
    beacons: Mapping[str, str] = field(default_factory=dict)

    def federation(self) -> Endpoint:
        """Return the endpoint of the federation."""
        return Endpoint(
            target=self.endpoint,
            server_name=self.server_name or federation_dns_name(self.trust_domain),
            identity=Path(self.identity).expanduser(),
            trust_domain=self.trust_domain,
        )

    def pool(self) -> Endpoint:
        """Return the endpoint of the regional scheduler.

        Raises:
            IntertieError: CONFIG_INVALID if the context has no region.
        """
        if self.region is None:
            raise error(
                Reason.CONFIG_INVALID,
                f"Context {self.name} has no region.",
                remedy="Add one: intertie auth context add NAME --region ID "
                "--region-endpoint HOST:PORT --region-identity DIR.",
            )
        domain = region_trust_domain(self.region.id, self.trust_domain)
        scheduler = parse(f"spiffe://{domain}/scheduler", self.trust_domain)
        return Endpoint(
            target=self.region.endpoint,
            server_name=scheduler.dns_name,
            identity=Path(self.region.identity).expanduser(),
            trust_domain=self.trust_domain,
        )


@dataclass(frozen=True, slots=True)
class Contexts:
    """The contents of the client configuration file."""

    path: Path
    current: str = ""
    by_name: Mapping[str, Context] = field(default_factory=dict)

    def get(self, name: str = "") -> Context:
        """Return the named context, or the current context if `name` is empty.

        Raises:
            IntertieError: CONFIG_INVALID if there is no such context.
        """
        selected = name or self.current
        if not selected:
            raise file_error(
                self.path, "has no current context", "Run intertie auth context use NAME."
            )
        context = self.by_name.get(selected)
        if context is None:
            known = ", ".join(sorted(self.by_name)) or "none"
            raise file_error(
                self.path,
                f"has no context {selected!r} (available: {known})",
                "Run intertie auth context add.",
            )
        return context

    def with_context(self, context: Context, *, use: bool) -> "Contexts":
        """Return a copy with a context added or replaced. `use` makes it the current context."""
        current = context.name if use or not self.current else self.current
        return replace(self, current=current, by_name={**self.by_name, context.name: context})

    def save(self) -> None:
        """Write the file with mode 0600."""
        import tomli_w  # Most commands only read the file.

        make_private_directory(self.path.parent)
        write_private(self.path, tomli_w.dumps(_to_toml(self)).encode())


def config_path() -> Path:
    """Return the path in INTERTIE_CONFIG, or `~/.config/intertie/config.toml`."""
    return Path(os.environ.get(VARIABLE) or DEFAULT_FILE).expanduser()


def _setup_advice() -> str:
    """A file that is found is never used unasked, because anyone may have put it there."""
    for directory in (Path.cwd(), *Path.cwd().parents):
        if os.access(file := directory / ".dev" / "context.toml", os.R_OK):
            return f"For your dev federation, run: export {VARIABLE}={shlex.quote(str(file))}"
    return "Run intertie login, intertie join, intertie dev up, or intertie auth context add."


def load_contexts(path: Path | None = None, *, missing_ok: bool = False) -> Contexts:
    """Read the client configuration file.

    Args:
        path: Defaults to `config_path()`.
        missing_ok: Treat a missing file as empty.

    Raises:
        IntertieError: CONFIG_INVALID if the file is missing, unreadable or invalid.
    """
    path = path or config_path()
    try:
        data = parse_toml(read_start(path), str(path))[1]
    except FileNotFoundError:
        if missing_ok or os.environ.get(CREDENTIAL_VARIABLE):
            return Contexts(path)
        raise file_error(path, "does not exist", _setup_advice()) from None
    except OSError as exc:
        raise file_error(path, f"cannot be read: {exc.strerror}", "Run chmod 600 on it.") from None
    contexts = data.pop("contexts", {})
    current = data.pop("current", "")
    if data or not isinstance(contexts, dict) or not isinstance(current, str):
        raise file_error(
            path, "may contain only `current` and `[contexts.NAME]`", "Remove the other keys."
        )
    by_name = {name: _context(path, name, body) for name, body in contexts.items()}
    return Contexts(path, current, by_name)


T = TypeVar("T", Context, RegionAccess)


def _context(path: Path, name: str, body: object) -> Context:
    where = f"contexts.{name}"
    values = _table(path, where, body)
    region = values.pop("region", None)
    beacons = _table(path, f"{where}.beacons", values.pop("beacons", {}))
    if not all(isinstance(address, str) for address in beacons.values()):
        raise file_error(
            path, f"has a value in {where}.beacons that is not a string", "Write eu = HOST:PORT."
        )
    context = replace(_from_table(path, where, Context, {**values, "name": name}), beacons=beacons)
    check_trust_domain(context.trust_domain)
    if region is None:
        return context
    access = _from_table(
        path, f"{where}.region", RegionAccess, _table(path, f"{where}.region", region)
    )
    return replace(context, region=access)


def _table(path: Path, where: str, body: object) -> dict[str, Any]:
    if not isinstance(body, dict):
        raise file_error(
            path, f"has a value at {where} that is not a table", "Write it as [contexts.NAME]."
        )
    return dict(body)


def _from_table(path: Path, where: str, model: type[T], values: Mapping[str, Any]) -> T:
    known = {f.name for f in fields(model)}
    for key, value in values.items():
        if key not in known:
            raise file_error(path, f"has an unknown key {where}.{key}", "Remove it.")
        if not isinstance(value, str):
            raise file_error(
                path, f"has a value at {where}.{key} that is not a string", "Put it in quotes."
            )
    try:
        return model(**values)
    except TypeError:
        needed = [name for name in ("id", "endpoint", "identity") if name in known]
        missing = ", ".join(name for name in needed if name not in values)
        raise file_error(path, f"is missing {missing} in {where}", "Add it.") from None


def _to_toml(contexts: Contexts) -> dict[str, Any]:
    tables = {
        name: {key: value for key, value in asdict(context).items() if value and key != "name"}
        for name, context in sorted(contexts.by_name.items())
    }
    return {"current": contexts.current, "contexts": tables}
