"""Which keys a verifier trusts after rotations, forks and revocations."""

import pytest

from intertie.base.clock import SystemClock
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log import checkpoint
from intertie.billing.metering.log.merkle import EMPTY_ROOT
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, NoteKey, Signer, assemble
from intertie.billing.metering.log.rotation import sign_rotation
from intertie.billing.metering.log.trust import Trust, WitnessGroup, open_checkpoint
from intertie.billing.metering.succession import Successions
from intertie.identity.authority import Authority, create_intermediate, create_root
from intertie.sdk.metering.keys import certify_successor

NOW = SystemClock().now()
ROOT = create_root("intertie.example", NOW)
FIRST, SECOND, THIRD, THIEF = (Signer.from_seed("grant", bytes([n]) * 32) for n in range(4))


def follow(pinned: list[Signer], *statements: str) -> tuple[NoteKey, ...]:
    return Successions().extended(statements, ROOT.trust_pem).follow([each.key for each in pinned])


def certify(new: Signer, *revoked: Signer, by: Authority = ROOT) -> str:
    return certify_successor(by, FIRST.key, new.key, [each.key for each in revoked], NOW.utc_ms)


def test_chain_is_followed_in_any_order_and_only_from_a_pinned_key() -> None:
    notes = sign_rotation(SECOND, THIRD.key), "nonsense", sign_rotation(FIRST, SECOND.key)
    assert follow([FIRST], *notes) == (FIRST.key, SECOND.key, THIRD.key)
    assert follow([SECOND], *notes) == (SECOND.key, THIRD.key)
    assert follow([THIEF], *notes) == (THIEF.key,)


def test_note_that_another_key_has_signed_names_no_successor() -> None:
    text = sign_rotation(FIRST, THIEF.key).partition("\n\n")[0].encode() + b"\n"
    assert follow([FIRST], assemble(text, [THIEF.sign_line(text)]).decode()) == (FIRST.key,)


@pytest.mark.parametrize(
    ("pinned", "statements"),
    [
        ([FIRST], [sign_rotation(FIRST, SECOND.key), sign_rotation(FIRST, THIEF.key)]),
        ([FIRST, SECOND], [sign_rotation(FIRST, THIEF.key)]),
        ([FIRST], [certify(SECOND), sign_rotation(FIRST, THIEF.key)]),
        ([FIRST], [certify(SECOND, FIRST), certify(THIEF, FIRST)]),
    ],
    ids=["two notes", "one is pinned", "note and certificate", "two revocations"],
)
def test_two_successors_stop_the_verifier(pinned: list[Signer], statements: list[str]) -> None:
    with pytest.raises(MeteringError) as caught:
        follow(pinned, *statements)
    assert caught.value.code is ErrorCode.KEY_FORK


def test_revocation_ends_a_fork_and_all_that_the_stolen_key_has_named() -> None:
    fork = sign_rotation(FIRST, SECOND.key), sign_rotation(FIRST, THIEF.key)
    assert follow([FIRST], *fork, certify(THIRD, FIRST, SECOND)) == (THIRD.key,)


def test_replayed_certificate_does_not_bring_back_a_key() -> None:
    assert follow([THIRD], certify(SECOND, FIRST)) == (THIRD.key,)
    assert follow([FIRST], certify(SECOND, FIRST), certify(THIRD, FIRST, SECOND)) == (THIRD.key,)


@pytest.mark.parametrize("ca", [create_intermediate(ROOT, NOW), create_root("other.example", NOW)])
def test_only_the_root_itself_replaces_a_key(ca: Authority) -> None:
    assert follow([FIRST], certify(THIEF, by=ca)) == (FIRST.key,)
    with pytest.raises(MeteringError) as caught:
        follow([FIRST], certify(THIEF, FIRST, by=ca))
    assert caught.value.code is ErrorCode.UNKNOWN_ROOT


def test_two_keys_of_one_witness_count_once() -> None:
    log = Signer.from_seed("log", bytes(32))
    old, new, other = (
        Signer.from_seed(name, bytes([n]) * 32, ED25519_COSIGNATURE) for n, name in enumerate("aab")
    )
    both = {"both": WitnessGroup(2, ("a", "b"))}
    pinned = Trust((log.key,), {"a": old.key, "b": other.key}, both, "both")
    trust = Successions.restore([sign_rotation(old, new.key)]).trust(pinned)
    signed = checkpoint.sign(checkpoint.LogCheckpoint("log", 0, EMPTY_ROOT), log)
    signed = checkpoint.cosign(signed, new, 1)
    open_checkpoint(checkpoint.cosign(signed, other, 1), trust)
    with pytest.raises(MeteringError, match="expected quorum"):
        open_checkpoint(checkpoint.cosign(signed, old, 1), trust)
