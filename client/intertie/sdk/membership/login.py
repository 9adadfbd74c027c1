"""Get a first certificate with an ID token, or with the secret of a service account."""

import hashlib
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from intertie.api.federation.v1 import credential_service_pb2 as pb
from intertie.api.federation.v1.credential_service_pb2_grpc import CredentialServiceStub
from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.removal import delete_tree
from intertie.base.values import Value
from intertie.errors import invalid
from intertie.identity.authority import new_key
from intertie.identity.files import file_error, make_private_directory
from intertie.identity.issue import create_csr
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.identity.load import CREDENTIAL_VARIABLE
from intertie.identity.public_keys import key_digest
from intertie.identity.spiffe import federation_dns_name
from intertie.sdk.connection import Connection
from intertie.sdk.contexts import Context, Contexts, config_path, load_contexts
from intertie.sdk.membership.identity_files import write_leaf
from intertie.sdk.membership.values import Credentials, FederationAccess
from intertie.transport.pinning import fetch_pinned_from
from intertie.transport.refresh import call_join_port
from intertie.wire.mapping import mapper


class LoginSettings(Value, frozen=True, kw_only=True):
    """The OpenID Connect provider of a federation, and how to address it."""

    issuer: str
    client_id: str
    client_secret: str = ""
    scopes: tuple[str, ...] = ()


class IssuedCertificate(Value, frozen=True, kw_only=True):
    """A certificate and its credential. `user` and `roles` are set after a login."""

    subject: str
    credential: str
    credentials: Credentials
    federation: FederationAccess
    user: str = ""
    roles: tuple[str, ...] = ()


_SETTINGS = mapper(LoginSettings, pb.LoginSettings)
_ISSUED = mapper(IssuedCertificate, pb.IssuedCertificate)


class LoginClient:
    """Gets a certificate for one new key. Its methods block, and raise `IntertieError`.

    Args:
        endpoints: host:port of the federation's join ports.
        pin: SHA-256 of the root's key, which authenticates the server.
    """

    def __init__(self, endpoints: Sequence[str], pin: str) -> None:
        self._endpoint, self._root = fetch_pinned_from(endpoints, pin)
        self.key = new_key()

    def login(
        self, get_id_token: Callable[[LoginSettings, str], str], role: str
    ) -> IssuedCertificate:
        """Log in with the token that `get_id_token` returns for the provider and a nonce."""
        settings = _SETTINGS.from_pb(self._call("GetLoginSettings", pb.GetLoginSettingsRequest()))
        # The nonce binds the token to this key, so a stolen token is useless.
        token = get_id_token(settings, key_digest(self.key.public_key()))
        request = pb.LoginRequest(id_token=token, csr_pem=create_csr(self.key), role=role)
        return _ISSUED.from_pb(self._call("Login", request))

    def exchange_secret(self, secret: str) -> IssuedCertificate:
        """Get a certificate for a service account."""
        request = pb.RefreshRequest(secret=secret, csr_pem=create_csr(self.key))
        return _ISSUED.from_pb(self._call("Refresh", request))

    def _call(self, name: str, request: object) -> Any:  # noqa: ANN401 - the response message
        return call_join_port(
            [self._endpoint],
            federation_dns_name(self._root.trust_domain),
            self._root.root_pem,
            SystemClock(),
            lambda channel: getattr(CredentialServiceStub(channel), name),
            request,
        )


async def exchange_id_token(
    connection: Connection, id_token: str, csr_pem: bytes, role: str
) -> IssuedCertificate:
    """Log in over an anonymous connection, as the console does. An empty role is the default."""
    request = pb.LoginRequest(id_token=id_token, csr_pem=csr_pem, role=role)
    return _ISSUED.from_pb(await connection.unary(CredentialServiceStub, "Login", request))


def service_account_context() -> Context:
    """Return the context of the service account in INTERTIE_CREDENTIAL.

    Its certificate is cached next to the configuration file. The secret is never written.
    """
    printed = os.environ[CREDENTIAL_VARIABLE].strip()
    secret, _, endpoints = printed.partition("@")
    parsed = parse_join_string(secret, CREDENTIAL_VARIABLE)
    if parsed.purpose is not Purpose.SERVICE or not endpoints:
        raise invalid(
            CREDENTIAL_VARIABLE,
            "is not the complete secret of a service account.",
            remedy="Set it to the output of `intertie auth credential create -o name`.",
        )
    digest = hashlib.sha256(printed.encode()).hexdigest()
    cache = config_path().absolute().parent / "identities" / f"service-{digest[:32]}"
    try:
        if not lookup.exists(cache):
            client = LoginClient(endpoints.split(","), parsed.pin)
            _write_cache(cache, client, client.exchange_secret(printed))
    except OSError as exc:
        remedy = "Set INTERTIE_CONFIG to a file in a writable directory. It need not exist."
        raise file_error(cache.parent, f"cannot be written: {exc.strerror}", remedy) from exc
    return load_contexts(cache / "context.toml").by_name[CREDENTIAL_VARIABLE]


def _write_cache(cache: Path, client: LoginClient, issued: IssuedCertificate) -> None:
    make_private_directory(cache.parent)
    staged = Path(tempfile.mkdtemp(dir=cache.parent))
    write_leaf(staged, client.key, issued.credentials)
    context = Context(
        name=CREDENTIAL_VARIABLE,
        endpoint=issued.federation.endpoints[0],
        identity=str(cache),
        trust_domain=issued.federation.trust_domain,
    )
    Contexts(staged / "context.toml").with_context(context, use=True).save()
    with suppress(OSError):  # another process was faster
        staged.rename(cache)
    with suppress(OSError):
        delete_tree(staged)
