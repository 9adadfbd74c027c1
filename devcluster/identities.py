"""Create the CAs and identities of a development cluster, and renew them.

On real hosts, identities come from joining. Here one process acts as every CA. Certificates have
the normal lifetimes of `intertie.identity.profile`, so a helper process calls `renew` periodically.
"""

import random
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from devcluster.layout import PROJECT, TRUST_DOMAIN, Description, Layout
from intertie.base.interfaces import Clock
from intertie.identity.authority import (
    Authority,
    create_intermediate,
    create_regional,
    create_root,
    new_key,
)
from intertie.identity.ca_files import load_authority, write_authority
from intertie.identity.issue import issue
from intertie.identity.load import load, write_identity
from intertie.identity.profile import BACKDATE_MS, LEAF_TTL_MS, renew_at_ms
from intertie.identity.spiffe import SERVING_ROLES, parse, region_trust_domain

ETCD_DOMAIN = f"etcd.{TRUST_DOMAIN}"
HOSTS = ("localhost", "127.0.0.1")
REPLICA = "fed-1"


@dataclass(frozen=True, slots=True)
class IdentitySpec:
    """An identity to issue: its directory name, its SPIFFE ID and the name of its CA."""

    name: str
    spiffe_id: str
    authority: str


def identity_specs(description: Description) -> list[IdentitySpec]:
    """Return all identities that the cluster issues directly."""
    fixed = [
        *(
            IdentitySpec(name, f"spiffe://{TRUST_DOMAIN}/federation/{replica_id(name)}", "root")
            for name in description.replicas
        ),
        IdentitySpec("user", f"spiffe://{TRUST_DOMAIN}/project/{PROJECT}/user", "root"),
        *(
            IdentitySpec(name, f"spiffe://{TRUST_DOMAIN}/project/{PROJECT}/{name}", "root")
            for name in description.local_users
        ),
        IdentitySpec("admin", f"spiffe://{TRUST_DOMAIN}/admin/dev", "root"),
        IdentitySpec("billing", f"spiffe://{TRUST_DOMAIN}/billing/dev", "root"),
        IdentitySpec("billing-reader", f"spiffe://{TRUST_DOMAIN}/billing-reader/dev", "root"),
        IdentitySpec("etcd", f"spiffe://{ETCD_DOMAIN}/federation/etcd", "etcd"),
        IdentitySpec("etcd-client", f"spiffe://{ETCD_DOMAIN}/federation/client", "etcd"),
    ]
    issued = [name for name, region in description.regions.items() if not region.joins]
    return fixed + [spec for name in issued for spec in _region_identities(description, name)]


def self_renewing_processes(description: Description) -> set[str]:
    """Return the processes that have access to their CA and renew their own certificates."""
    return {*description.replicas, *description.regions}


def replica_id(process: str) -> str:
    """Return the replica ID for a process name."""
    number = process.removeprefix("federation").removeprefix("-")
    return f"fed-{number}" if number else REPLICA


def operator(process: str) -> str:
    """Return the name of the operator's identity directory for a region process."""
    return "operator" if process == "region" else f"operator-{process}"


def _region_identities(description: Description, process: str) -> list[IdentitySpec]:
    region = description.regions[process]
    domain = f"spiffe://{region_trust_domain(region.id, TRUST_DOMAIN)}"
    return [
        IdentitySpec(process, f"{domain}/scheduler", region.id),
        IdentitySpec(operator(process), f"{domain}/operator/dev", region.id),
        *(IdentitySpec(name, f"{domain}/node/{name}", region.id) for name in region.agents),
    ]


def issue_all(layout: Layout, description: Description, clock: Clock) -> None:
    """Create the missing CAs and identities."""
    authorities = _authorities(layout, description, clock)
    layout.identities.mkdir(mode=0o700, parents=True, exist_ok=True)
    for spec in identity_specs(description):
        if not (layout.identity(spec.name) / "cert.pem").exists():
            _issue(layout, authorities, spec, clock)


def issue_user(layout: Layout, project: str, clock: Clock) -> Path:
    """Issue an identity in another project, and return its directory. It is not renewed."""
    spec = IdentitySpec(
        f"{project}-user", f"spiffe://{TRUST_DOMAIN}/project/{project}/user", "root"
    )
    _issue(layout, {"root": load_authority(layout.ca, TRUST_DOMAIN)}, spec, clock)
    return layout.identity(spec.name)


def renew(layout: Layout, description: Description, clock: Clock, rng: random.Random) -> list[str]:
    """Renew certificates past half to two thirds of their lifetime, and return their names."""
    authorities = _authorities(layout, description, clock)
    renewed = []
    self_renewing = self_renewing_processes(description)
    for spec in identity_specs(description):
        if spec.name in self_renewing:
            continue
        domain = ETCD_DOMAIN if spec.authority == "etcd" else TRUST_DOMAIN
        credentials = load(layout.identity(spec.name), domain)
        identity = credentials.identity
        not_before_ms = identity.not_after_ms - LEAF_TTL_MS[identity.role] - BACKDATE_MS
        due_ms = renew_at_ms(not_before_ms, identity.not_after_ms, rng)
        if clock.now().utc_ms >= due_ms:
            _issue(layout, authorities, spec, clock)
            renewed.append(spec.name)
    return renewed


def _authorities(layout: Layout, description: Description, clock: Clock) -> dict[str, Authority]:
    root = _authority(layout.ca, TRUST_DOMAIN, clock)
    authorities = {"root": root, "etcd": _authority(layout.etcd_ca, ETCD_DOMAIN, clock)}
    if not layout.signer.exists():
        write_authority(layout.signer, create_intermediate(root, clock.now()))
    for region in description.regions.values():
        if region.joins:
            continue  # This region generates its own CA when it joins.
        path = layout.regional_ca(region.id)
        if not path.exists():
            write_authority(path, create_regional(root, region.id, clock.now(), hosts=HOSTS))
        authorities[region.id] = load_authority(path, TRUST_DOMAIN, region.id)
    return authorities


def _authority(path: Path, domain: str, clock: Clock) -> Authority:
    if not path.exists():
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_authority(path, create_root(domain, clock.now()))
    return load_authority(path, domain)


def _issue(
    layout: Layout, authorities: dict[str, Authority], spec: IdentitySpec, clock: Clock
) -> None:
    authority = authorities[spec.authority]
    spiffe_id = parse(spec.spiffe_id, authority.federation)
    key = new_key()
    hosts: Iterable[str] = HOSTS if spiffe_id.role in SERVING_ROLES else ()
    issued = issue(authority, spiffe_id, key.public_key(), clock.now(), hosts=tuple(hosts))
    write_identity(layout.identity(spec.name), key, issued)
