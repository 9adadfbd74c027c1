"""Create CAs and issue identities on the machine that has their keys."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from intertie.base.clock import SystemClock
from intertie.identity.authority import Authority, create_intermediate, create_root, new_key
from intertie.identity.ca_files import write_authority
from intertie.identity.issue import issue
from intertie.identity.load import write_identity
from intertie.identity.spiffe import SERVING_ROLES, parse
from intertie.identity.sudo import call_as_owner


def create_authorities(trust_domain: str, root_directory: Path, ca_directory: Path) -> Authority:
    """Create the root CA of a federation and the intermediate CA, and return the latter."""
    now = SystemClock().now()
    root = create_root(trust_domain, now)
    ca = create_intermediate(root, now)
    write_authority(root_directory, root)
    write_authority(ca_directory, ca)
    return ca


def issue_identity(
    directory: Path,
    ca: Authority,
    path: str,
    hosts: Sequence[str],
    *,
    location: str = "",
    join_endpoints: tuple[str, ...] = (),
) -> None:
    """Write a new key and its certificate for a SPIFFE path, such as `admin/root`.

    Only the certificate of a server names the `hosts`.
    """
    spiffe_id = parse(f"spiffe://{ca.trust_domain}/{path}", ca.federation)
    key = new_key()
    names = tuple(hosts) if spiffe_id.role in SERVING_ROLES else ()
    now = SystemClock().now()
    issued = issue(ca, spiffe_id, key.public_key(), now, hosts=names, location=location)
    issued = replace(issued, join_endpoints=join_endpoints)
    call_as_owner(directory, write_identity, directory, key, issued)
