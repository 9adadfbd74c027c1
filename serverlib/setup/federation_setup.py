"""Create the files of a new federation.

DIR/root/         the root CA, which should then leave the machine
DIR/ca/           the intermediate CA with which replicas issue certificates
DIR/keys/         the signing keys that all replicas share
DIR/identity/     the first replica's identity
DIR/admin/        the first administrator's identity
DIR/config.toml   for `intertie server federation serve --config`
DIR/state/        the replica's state
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.base import lookup
from intertie.base.clock import SystemIds
from intertie.errors import Reason, error
from intertie.identity.files import FEDERATION_KEYS, load_or_create_secret, make_private_directory
from intertie.sdk.membership.config_file import write_config
from serverlib.setup.certificates import create_authorities, issue_identity

REPLICA, ADMIN = "fed-1", "root"


@dataclass(frozen=True, slots=True, kw_only=True)
class FederationSettings:
    """Settings for a new federation. Members reach it at the first of `hosts`."""

    directory: Path
    trust_domain: str
    hosts: Sequence[str]
    jurisdiction: str
    currency: str
    listen: str
    join_listen: str
    console: Mapping[str, str]
    network: Mapping[str, object]
    join_host: str

    @property
    def join_endpoint(self) -> str:
        """The address at which new members reach `join_listen`."""
        return f"{self.join_host or self.hosts[0]}:{self.join_listen.rpartition(':')[2]}"

    def advertised(self, listen: str) -> str:
        """Return the address at which other hosts reach the given listen address."""
        return f"{self.hosts[0]}:{listen.rpartition(':')[2]}"


def create_federation(settings: FederationSettings) -> Path:
    """Write the CAs, keys, identities and configuration, and return the configuration's path.

    Raises:
        IntertieError: ALREADY_EXISTS if the directory is not empty.
    """
    base = settings.directory.absolute()
    if lookup.exists(base) and any(base.iterdir()):
        raise error(
            Reason.ALREADY_EXISTS,
            f"--dir: {settings.directory} is not empty.",
            remedy="Use a new directory. A new root CA would lock out all existing members.",
        )
    make_private_directory(base)
    ca = create_authorities(settings.trust_domain, base / "root", base / "ca")
    # The administrator renews an expired certificate at the join port.
    endpoints = (settings.join_endpoint,)
    for name, path, location in (
        ("identity", f"federation/{REPLICA}", ""),
        ("admin", f"admin/{ADMIN}", settings.jurisdiction),
    ):
        issue_identity(
            base / name, ca, path, settings.hosts, location=location, join_endpoints=endpoints
        )
    make_private_directory(base / "keys")
    for name in FEDERATION_KEYS:
        load_or_create_secret(base / "keys" / f"{name}.key", SystemIds())
    write_config(base / "config.toml", _config(settings, base))
    return settings.directory / "config.toml"


def _config(settings: FederationSettings, base: Path) -> dict[str, object]:
    return {
        "replica": REPLICA,
        "trust_domain": settings.trust_domain,
        "jurisdiction": settings.jurisdiction,
        "currency": settings.currency,
        "listen": settings.listen,
        "state_dir": str(base / "state"),
        "identity_dir": str(base / "identity"),
        "keys_dir": str(base / "keys"),
        "enrollment": {
            "ca_dir": str(base / "ca"),
            "listen": settings.join_listen,
            "endpoints": [settings.advertised(settings.listen)],
            "join_endpoints": [settings.join_endpoint],
        },
        **({"network": settings.network} if settings.network else {}),
        **({"console": settings.console} if settings.console else {}),
    }
