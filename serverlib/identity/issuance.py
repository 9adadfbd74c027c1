"""Records of issued certificates, and the rules for reusing and renewing a name.

A name is bound to one key, and only its newest certificate can renew. If a renewal's response is
lost, the client can repeat it with the previous certificate and the same new key. A manually issued
certificate gets a record when it is first renewed.
"""

from dataclasses import dataclass, replace

from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role

MIN_RENEWAL_INTERVAL_MS = 60_000
"""Minimum time between renewals of one name, so that a client cannot flood the audit log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Issuance:
    """The newest certificate of a SPIFFE ID. A region's CA is recorded under its scheduler's ID.

    `serial` is empty while a region waits for approval. The PEM fields contain no secrets.
    """

    subject: str
    key_sha256: str
    serial: str = ""
    issued_ms: int = 0
    expires_ms: int = 0
    previous_serial: str = ""
    cert_pem: str = ""
    chain_pem: str = ""
    token_id: str = ""
    location: str = ""


def check_free(
    before: Issuance | None, subject: str, key_sha256: str, now_ms: int, *, is_banned: bool = False
) -> None:
    """Reject a name that is bound to another key.

    A name becomes free when its last certificate expires or that certificate's serial is banned, so
    a lost key does not block the name forever. A region's CA is valid for years, so in practice a
    region's name never becomes free. A node's name does not expire either: many hosts share a node
    token, and none of them may take the name of a machine that is only switched off.

    Raises:
        IntertieError: ALREADY_EXISTS.
    """
    if before is None or before.key_sha256 == key_sha256:
        return
    _, role, *names = subject.removeprefix("spiffe://").split("/")
    is_expired = before.expires_ms <= now_ms and role != Role.NODE
    if before.serial and (is_banned or is_expired):
        return
    remedy = (
        "Choose another name, or revoke the existing certificate (intertie admin identity revoke)."
    )
    if role == Role.NODE:
        remedy = (
            f"If this is another machine, add: --node {names[0]}-2\nIf it replaces {names[0]}, "
            "join again after the region's operator has run: "
            f"intertie pool node remove {names[0]} --reason reinstalled --yes"
        )
    raise error(
        Reason.ALREADY_EXISTS,
        f"{subject} is taken by another key.",
        remedy=remedy,
        metadata={"resource": subject},
    )


def check_renewal(
    before: Issuance | None, caller: Identity, key_sha256: str, now_ms: int
) -> Issuance | None:
    """Check whether the caller may renew its certificate.

    Returns:
        The existing record if this repeats a completed renewal, or None to issue a new certificate.

    Raises:
        IntertieError: PERMISSION_DENIED, or RATE_LIMITED if it was renewed too recently.
    """
    if before is None:
        return None
    if before.serial == caller.serial:
        _check_rate(before, now_ms)
        return None
    if caller.not_after_ms > before.expires_ms:
        return None  # the ledger was restored from an older backup
    if before.previous_serial == caller.serial and before.key_sha256 == key_sha256:
        return before
    raise _denied(caller)


def _check_rate(before: Issuance, now_ms: int) -> None:
    remaining_ms = before.issued_ms + MIN_RENEWAL_INTERVAL_MS - now_ms
    if (
        before.previous_serial and 0 < remaining_ms <= MIN_RENEWAL_INTERVAL_MS
    ):  # above it, the clock was set back
        raise error(
            Reason.RATE_LIMITED,
            f"The certificate of {before.subject} was renewed a moment ago.",
            remedy="Use the new certificate, and renew it after half of its lifetime.",
            retry_after_ms=remaining_ms,
        )


def next_issuance(before: Issuance | None, after: Issuance) -> Issuance:
    """Return the new record, linked to the serial of the previous certificate."""
    assert before is None or before.subject == after.subject, (
        "the records must have the same subject"
    )
    return replace(after, previous_serial=before.serial if before is not None else "")


def lost_access_remedy(subject: str, otherwise: str = "Join again with a new token.") -> str:
    """Return how a SPIFFE ID gets a certificate again. Those who create tokens cannot get one."""
    domain, role, *names = subject.removeprefix("spiffe://").split("/")
    command = f"intertie admin ca issue DIR/ca IDENTITY_DIR {subject} --join-endpoint HOST:PORT"
    if role == Role.ADMIN:
        return (
            f"{otherwise} If no other administrator can create one, run this on the federation's "
            f"host: {command} --trust-domain {domain}"
        )
    if role == Role.OPERATOR:
        region, _, domain = domain.partition(".")
        return f"Run this on the region's host: {command} --region {region} --trust-domain {domain}"
    if role == Role.PROJECT and names[0].endswith("-team"):
        option = "" if names[-1] == "owner" else f" --invite {names[-1]}"
        return f"{otherwise} In a lab, root on the head runs: intertie server init{option}"
    return otherwise


def _denied(caller: Identity) -> IntertieError:
    return error(
        Reason.PERMISSION_DENIED,
        f"The certificate {caller.serial} of {caller} is not its newest one.",
        remedy=(
            "If you did not renew it yourself, your key may be compromised. "
            + lost_access_remedy(str(caller))
        ),
    )
