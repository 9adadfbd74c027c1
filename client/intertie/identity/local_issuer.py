"""Renew an identity from a CA on the same machine, after any time and without a server.

The identities of a lab's owner have a file that names the CA's directory. This grants nothing:
whoever can read the CA could also run `intertie admin ca issue`.
"""

import os
from pathlib import Path

from cryptography import x509

from intertie.base import lookup
from intertie.base.interfaces import Now
from intertie.identity.ca_files import CA_KEY, load_authority
from intertie.identity.files import read_public
from intertie.identity.issue import Issued, issue, public_key_of_csr
from intertie.identity.load import IdentityDirectory

ISSUER_FILE = "issuer"


def issue_locally(identity: IdentityDirectory, csr_pem: bytes, now: Now) -> Issued | None:
    """Return the next certificate, or None if this machine lacks the identity's CA."""
    file = identity.path / ISSUER_FILE
    if not lookup.exists(file):
        return None
    directory = Path(os.fsdecode(read_public(file)))
    if not os.access(directory / CA_KEY, os.R_OK):
        return None
    if directory.stat().st_uid != identity.path.stat().st_uid:
        return None  # Root must not certify a name that another user has chosen.
    own = identity.current.identity
    ca = load_authority(directory, identity.federation, own.region)
    trusted = x509.load_pem_x509_certificates(identity.current.trust_pem)
    if not any(root in trusted for root in (ca.root, *ca.old_roots)):
        return None
    assert own.spiffe_id is not None, "a loaded certificate has a SPIFFE ID"
    return issue(ca, own.spiffe_id, public_key_of_csr(csr_pem), now, location=own.location)
