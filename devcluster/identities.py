"""Issue and renew the identities of a development cluster's replicas, people and etcd.

Regions and nodes get theirs by joining (`joining.py`). Certificates have the normal lifetimes of
`intertie.identity.profile`, so a helper process calls `renew` periodically.
"""

import random
from pathlib import Path

from devcluster.layout import HOSTS, PROJECT, TRUST_DOMAIN, Description, Layout
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.identity.authority import Authority, create_root
from intertie.identity.ca_files import load_authority, write_authority
from intertie.identity.files import make_private_directory
from intertie.identity.load import CERT, load
from intertie.identity.profile import BACKDATE_MS, LEAF_TTL_MS, renew_at_ms
from serverlib.setup.certificates import create_authorities, issue_identity
from serverlib.setup.federation_setup import REPLICA

ETCD_DOMAIN = f"etcd.{TRUST_DOMAIN}"
_ETCD_PATHS = {"etcd": "federation/etcd", "etcd-client": "federation/client"}


def replica_id(process: str) -> str:
    """Return the replica ID for a process name."""
    number = process.removeprefix("federation").removeprefix("-")
    return f"fed-{number}" if number else REPLICA


def issue_all(layout: Layout, description: Description) -> None:
    """Create the missing CAs and identities."""
    make_private_directory(layout.ca.parent)
    make_private_directory(layout.identities)
    if not layout.ca.exists():
        create_authorities(TRUST_DOMAIN, layout.ca, layout.signer)
    if not layout.etcd_ca.exists():
        write_authority(layout.etcd_ca, create_root(ETCD_DOMAIN, SystemClock().now()))
    replicas = {name: f"federation/{replica_id(name)}" for name in description.replicas}
    for name, path in (replicas | _people(description) | _ETCD_PATHS).items():
        if not (layout.identity(name) / CERT).exists():
            issue_identity(layout.identity(name), _authority(layout, name), path, HOSTS)


def issue_user(layout: Layout, project: str) -> Path:
    """Issue an identity in another project, and return its directory. It is not renewed."""
    directory = layout.identity(f"{project}-user")
    ca = load_authority(layout.signer, TRUST_DOMAIN)
    issue_identity(directory, ca, f"project/{project}/user", HOSTS)
    return directory


def renew(layout: Layout, description: Description, clock: Clock, rng: random.Random) -> list[str]:
    """Renew certificates past half to two thirds of their lifetime, and return their directories.

    Replicas, schedulers and nodes that have joined renew their own. Such a node's is replaced only
    once it has expired, because a region refuses a node that was offline for too long.
    """
    self_renewing = set()
    issuers = {
        layout.identity(name): _authority(layout, name)
        for name in _people(description) | _ETCD_PATHS
    }
    for process, region in description.regions.items():
        operator = layout.operator_identity(region.id, process)
        if (operator / CERT).exists():
            ca = load_authority(layout.regional_ca(region.id), TRUST_DOMAIN, region.id)
            agents = [layout.agent_identity(region.id, agent) for agent in region.agents]
            issuers |= {each: ca for each in (operator, *agents) if (each / CERT).exists()}
            self_renewing |= {each for each in agents if each.parent != layout.identities}
    renewed = []
    for directory, ca in issuers.items():
        identity = load(directory, ca.federation).identity
        not_before_ms = identity.not_after_ms - LEAF_TTL_MS[identity.role] - BACKDATE_MS
        due_ms = renew_at_ms(not_before_ms, identity.not_after_ms, rng)
        if directory in self_renewing:
            due_ms = identity.not_after_ms
        if clock.now().utc_ms >= due_ms:
            path = str(identity.spiffe_id).removeprefix(f"spiffe://{ca.trust_domain}/")
            issue_identity(directory, ca, path, HOSTS)
            renewed.append(str(directory))
    return renewed


def _people(description: Description) -> dict[str, str]:
    """Return the SPIFFE path of each user and administrator, by the name of its directory."""
    users = {name: f"project/{PROJECT}/{name}" for name in ("user", *description.local_users)}
    return users | {role: f"{role}/dev" for role in ("admin", "billing", "billing-reader")}


def _authority(layout: Layout, name: str) -> Authority:
    if name in _ETCD_PATHS:
        return load_authority(layout.etcd_ca, ETCD_DOMAIN)
    return load_authority(layout.signer, TRUST_DOMAIN)
