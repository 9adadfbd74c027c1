"""The federation's keys, stored in `keys_dir` with mode 0600 and created on first start.

    witness.key    Ed25519 seed; cosigns log checkpoints      witness.vkey  public key
    grant.key      Ed25519 seed; signs grants and statements  grant.pub     public key
    token.key      32 bytes; authenticates page and watch tokens
    principal.key  32 bytes; derives pseudonyms of users
    secret.key     32 bytes; encrypts the secrets of projects

All replicas share one set of keys. A rotation leaves these files alone: it stores the successors of
witness.key and grant.key in the store (`signing_keys`).
"""

import hashlib
import hmac
import os
from dataclasses import dataclass, field
from pathlib import Path

from intertie.base.interfaces import IdSource
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, NoteKey, Signer
from intertie.billing.metering.log.witness import WitnessKeys
from intertie.billing.metering.succession import GRANT_KEY_NAME
from intertie.identity.files import (
    FEDERATION_KEYS,
    load_or_create_secret,
    make_private_directory,
    write_private,
)


@dataclass(frozen=True, slots=True)
class KeyPair:
    """One generation of the grant key and the witness key, as their 32-byte Ed25519 seeds."""

    trust_domain: str
    grant_seed: bytes = field(repr=False)
    witness_seed: bytes = field(repr=False)

    @property
    def grant(self) -> Signer:
        """The grant key, in the form that signs its rotation."""
        return Signer.from_seed(GRANT_KEY_NAME, self.grant_seed)

    @property
    def witness(self) -> Signer:
        """The witness key."""
        name = witness_name(self.trust_domain)
        return Signer.from_seed(name, self.witness_seed, ED25519_COSIGNATURE)

    @property
    def public(self) -> tuple[NoteKey, NoteKey]:
        """The public grant key and witness key."""
        return self.grant.key, self.witness.key


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of a federation. `SigningKeys` switches `witness` and `statements` to successors."""

    witness: WitnessKeys
    statements: StatementSigner
    first: KeyPair
    tokens: bytes = field(repr=False)
    principals: bytes = field(repr=False)
    secrets: bytes = field(repr=False)

    def principal_of(self, identity: str) -> str:
        """Return the stable pseudonym that represents an identity in usage records."""
        digest = hmac.new(self.principals, identity.encode(), hashlib.sha256).hexdigest()
        return f"p-{digest[:24]}"


def witness_name(trust_domain: str) -> str:
    """Return the name of the federation's witness key."""
    return f"{trust_domain}/witness"


def load_keys(directory: Path, trust_domain: str, ids: IdSource) -> Keys:
    """Load the keys, creating any that are missing. Raises CONFIG_INVALID for a bad file."""
    make_private_directory(directory)
    secrets = {
        name: load_or_create_secret(directory / f"{name}.key", ids) for name in FEDERATION_KEYS
    }
    first = KeyPair(trust_domain, secrets["grant"], secrets["witness"])
    keys = Keys(
        WitnessKeys(first.witness, (first.witness.key,)),
        StatementSigner.from_seed(first.grant_seed),
        first,
        secrets["token"],
        secrets["principal"],
        secrets["secret"],
    )
    if os.access(directory, os.W_OK):  # These copies are only for the operator.
        write_private(directory / "witness.vkey", first.witness.key.vkey.encode() + b"\n")
        write_private(directory / "grant.pub", keys.statements.key.public.hex().encode() + b"\n")
    return keys
