"""Our own certificate has ended: what to do, with the command, as the role of its name says.

TLS tells no more of it than a socket that closed. Must not decide whether we may act: peers do.
"""

from collections.abc import Mapping
from datetime import datetime

from cryptography import x509

from intertie.errors import IntertieError, Reason, error
from intertie.pki.authority import utc
from intertie.pki.identity import Identity
from intertie.pki.load import IdentityDirectory
from intertie.pki.spiffe import SERVING_ROLES, Role
from intertie.ports import Now

_TOKENS: Mapping[Role, str] = {
    Role.NODE: "node --name {name}",
    Role.PROJECT: "client --project {project} --name {name}",
    Role.ADMIN: "admin --name {name}",
    Role.BILLING: "billing --name {name}",
}
"""Who joins by a token, and how it is made. The others hold a CA, or are issued by one."""


def ended(directory: IdentityDirectory, now: Now) -> IntertieError | None:
    """CERTIFICATE_EXPIRED if our certificate, or that of the region's CA above it, has ended."""
    own = directory.current
    leaf, *above = x509.load_pem_x509_certificates(own.cert_pem)
    if own.identity.region and (over := _first_over(above, now)):
        return _error(
            f"The certificate of the CA of {own.identity.region}",
            over,
            "On the region's server: intertie rejoin --endpoint HOST:PORT --dir DIR.",
        )
    if over := _first_over([leaf], now):
        told = f"The certificate of {own.identity} in {directory.path}"
        return _error(told, over, _remedy(own.identity, str(directory.path)))
    return None


def _first_over(certificates: list[x509.Certificate], now: Now) -> datetime | None:
    ends = [certificate.not_valid_after_utc for certificate in certificates]
    return min((end for end in ends if end <= utc(now.utc_ms)), default=None)


def _error(what: str, end: datetime, remedy: str) -> IntertieError:
    message = f"{what} ended at {end:%Y-%m-%d %H:%M} UTC."
    return error(Reason.CERTIFICATE_EXPIRED, message, remedy=remedy)


def _remedy(own: Identity, path: str) -> str:
    region = f" --region {own.region}" if own.region else ""
    host = " --host HOST" if own.role in SERVING_ROLES else ""
    issue = f"where the CA is: intertie ca issue CA {path} {own}{region}{host}"
    token = _TOKENS.get(own.role)
    if token is None:
        return f"Issue it again {issue}"
    maker = f"an operator of {own.region}" if own.region else "an administrator"
    role = token.format(name=own.name, project=own.project)
    return (
        f"Join again: {maker} runs `intertie token create --role {role}`, which prints the command"
        f" for here. Without joining, {issue}"
    )
