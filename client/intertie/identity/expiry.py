"""Explain an expired local certificate, with the command that fixes it.

Without this, the user would only see a closed TLS connection. Peers enforce the expiry.
"""

from collections.abc import Mapping
from datetime import datetime

from cryptography import x509

from intertie.base.interfaces import Now
from intertie.errors import IntertieError, Reason, error
from intertie.identity.authority import utc
from intertie.identity.identity import Identity
from intertie.identity.load import IdentityDirectory, read_join_endpoints
from intertie.identity.spiffe import SERVING_ROLES, Role

_TOKENS: Mapping[Role, str] = {
    Role.NODE: "node --name {name}",
    Role.PROJECT: "client --project {project} --name {name}",
    Role.ADMIN: "admin --name {name}",
    Role.BILLING: "billing --name {name}",
    Role.BILLING_READER: "billing-reader --name {name}",
}
"""Arguments of `intertie admin token create --role` for the roles that join with a token."""


def expiry_error(directory: IdentityDirectory, now: Now) -> IntertieError | None:
    """Return CERTIFICATE_EXPIRED if the local certificate or its region's CA has expired."""
    own = directory.current
    leaf, *chain = x509.load_pem_x509_certificates(own.cert_pem)
    if own.identity.region and (expired_at := _earliest_expiry(chain, now)):
        return _error(
            f"The certificate of the CA of {own.identity.region}",
            expired_at,
            "On the region's server: intertie server rejoin --endpoint HOST:PORT --dir DIR.",
        )
    if expired_at := _earliest_expiry([leaf], now):
        description = f"The certificate of {own.identity} in {directory.path}"
        remedy = _remedy(own.identity, str(directory.path))
        if endpoints := ", ".join(read_join_endpoints(directory.path)):
            remedy = f"It is renewed automatically at {endpoints}. If that is refused: {remedy}"
        return _error(description, expired_at, remedy)
    return None


def _earliest_expiry(certificates: list[x509.Certificate], now: Now) -> datetime | None:
    ends = [certificate.not_valid_after_utc for certificate in certificates]
    return min((end for end in ends if end <= utc(now.utc_ms)), default=None)


def _error(what: str, end: datetime, remedy: str) -> IntertieError:
    message = f"{what} expired at {end:%Y-%m-%d %H:%M} UTC."
    return error(Reason.CERTIFICATE_EXPIRED, message, remedy=remedy)


def _remedy(own: Identity, path: str) -> str:
    region = f" --region {own.region}" if own.region else ""
    host = " --host HOST" if own.role in SERVING_ROLES else ""
    issue = f"on the CA's machine: intertie admin ca issue CA {path} {own}{region}{host}"
    token = _TOKENS.get(own.role)
    if token is None:
        return f"Issue it again {issue}"
    creator = f"an operator of {own.region}" if own.region else "an administrator"
    role = token.format(name=own.name, project=own.project)
    return (
        f"Join again: {creator} runs `intertie admin token create --role {role}`, which prints the "
        f"command to run here. Or issue it directly, {issue}"
    )
