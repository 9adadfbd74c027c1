"""Load the region's CA, and read what enrollment needs from the core.

The CA key never leaves the operator's machine, so the region can renew its own certificate and
those of its nodes while the federation is unreachable.
"""

from pathlib import Path

from cryptography import x509

from intertie.errors import Reason, error
from intertie.identity.authority import Authority
from intertie.identity.ca_files import load_authority
from intertie.identity.load import IdentityDirectory
from regional.domain.core import RegionCore
from serverlib.runtime.commit_loop import CommitLoop


def open_authority(directory: Path, identity: IdentityDirectory, region: str) -> Authority:
    """Load the CA and check that the scheduler's identity trusts its root.

    Raises:
        IntertieError: CONFIG_INVALID naming the directory.
    """
    authority = load_authority(directory, identity.federation, region)
    trusted = x509.load_pem_x509_certificates(identity.current.trust_pem)
    if authority.root not in trusted:
        raise error(
            Reason.CONFIG_INVALID,
            (
                f"enrollment.ca_dir: the root CA in {directory} is not the root of this "
                "scheduler's certificate."
            ),
            remedy=f"Use the CA that issued {identity.path}.",
        )
    return authority


def was_removed_after(commit_loop: CommitLoop, node: str, utc_ms: int) -> bool:
    """Return whether an operator has removed a node since a time, and it has not returned."""
    core = commit_loop.runtime.core
    return isinstance(core, RegionCore) and core.removal.was_removed_after(node, utc_ms)
