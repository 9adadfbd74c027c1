"""What was issued to whom: one key per name, and only the newest certificate renews.

A name that was given to one key is not given to another. A renewal whose answer was lost may be
asked again with the same key, for as long as the certificate before it lives: whoever can prove
both is who was meant. A certificate that was made by hand is taken in when it is first renewed.
"""

from dataclasses import dataclass, replace

from intertie.errors import IntertieError, Reason, error
from intertie.pki.identity import Identity

LEAST_MS = 60_000
"""Between two renewals of a name: each is an entry of the audit log, which nobody may fill."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Issuance:
    """The newest certificate of one SPIFFE ID (of a region: of its CA, under the scheduler's).

    `serial` is empty while a region waits for approval. PEM texts are public.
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


def check_free(
    before: Issuance | None, subject: str, key_sha256: str, now_ms: int, *, is_banned: bool = False
) -> None:
    """Refuse a name that another key holds.

    A name is free again when its last certificate ended or was banned (its serial, not the name):
    people lose laptops, and an ID that nobody can use must not be lost with them. A region's CA
    lives for years, so a region's name is as good as never free.

    Raises:
        IntertieError: ALREADY_EXISTS.
    """
    if before is None or before.key_sha256 == key_sha256:
        return
    if before.serial and (is_banned or before.expires_ms <= now_ms):
        return
    is_node = subject.removeprefix("spiffe://").split("/")[1] == "node"
    revoke = f"node revoke --serial {before.serial}" if is_node else "identity revoke"
    raise error(
        Reason.ALREADY_EXISTS,
        f"{subject} is taken by another key.",
        remedy=f"Choose another name, or revoke the certificate before (intertie {revoke}).",
        metadata={"resource": subject},
    )


def renewal(
    before: Issuance | None, caller: Identity, key_sha256: str, now_ms: int
) -> Issuance | None:
    """Whether the caller may renew: None = issue again, else the answer that was lost.

    Raises:
        IntertieError: PERMISSION_DENIED; RATE_LIMITED if it was renewed a moment ago.
    """
    if before is None:
        return None
    if before.serial == caller.serial:
        _check_pace(before, now_ms)
        return None
    if caller.not_after_ms > before.expires_ms:
        return None  # the record is the older one: the ledger was restored from a copy
    if before.previous_serial == caller.serial and before.key_sha256 == key_sha256:
        return before
    raise _denied(f"The certificate {caller.serial} of {caller} is not its newest one.")


def _check_pace(before: Issuance, now_ms: int) -> None:
    left_ms = before.issued_ms + LEAST_MS - now_ms
    if before.previous_serial and 0 < left_ms <= LEAST_MS:  # more: the clock was set back
        raise error(
            Reason.RATE_LIMITED,
            f"The certificate of {before.subject} was renewed a moment ago.",
            remedy="Use it, and renew it when half of its life is over.",
            retry_after_ms=left_ms,
        )


def issued(before: Issuance | None, after: Issuance) -> Issuance:
    """The record after another certificate; remembers which one came before."""
    assert before is None or before.subject == after.subject, "a record of another name"
    return replace(after, previous_serial=before.serial if before is not None else "")


def _denied(message: str) -> IntertieError:
    return error(
        Reason.PERMISSION_DENIED,
        message,
        remedy="Join again with a new token; if you did renew, somebody else may have your key.",
    )
