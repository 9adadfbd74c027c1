"""The text that a region signs to rejoin is part of the protocol."""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from serverlib.identity.proof import prove


def test_a_proof_signs_the_statement_that_every_version_checks() -> None:
    seed = bytes(range(32))
    public = Ed25519PrivateKey.from_private_bytes(seed).public_key()
    public.verify(prove(seed, "eu", "ab12", 1_000), b"intertie rejoin v1\neu\nab12\n1000\n")
