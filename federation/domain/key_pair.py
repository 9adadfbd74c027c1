"""One generation of the keys with which the federation signs."""

from dataclasses import dataclass, field

from intertie.billing.metering.log.note import ED25519_COSIGNATURE, NoteKey, Signer
from intertie.billing.metering.succession import GRANT_KEY_NAME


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


def witness_name(trust_domain: str) -> str:
    """Return the name of the federation's witness key."""
    return f"{trust_domain}/witness"
