"""Verify ID tokens (OpenID Connect Core 1.0, section 3.1.3.7) and map groups to roles."""

import hashlib
import re
from dataclasses import dataclass
from typing import Any

import httpx
import jwt

from federation.config import OidcSection
from intertie.base.system_trust import system_tls_context
from intertie.errors import IntertieError, Reason, error
from intertie.identity.location import check_location
from serverlib.identity.key_proof import credential_error

MAX_AGE_S, LEEWAY_S, KEYS_TTL_S = 600, 60, 300
MIN_KEYS_TTL_S = 5
"""Anyone can present an unknown key ID, and must not be able to flood the provider with it."""
_MANAGER = "manager/"
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA")
"""Only public-key algorithms: `none` and HMAC would let anyone sign."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OidcUser:
    """The user in a valid ID token.

    Attributes:
        login: Their name at the provider.
        name: The last part of their SPIFFE IDs. It ends in a hash of `sub`, which is unique.
        roles: What their groups grant, least privileged first.
        managed: The projects that their groups let them manage.
        token_id: 16 hex digits that identify the token.
        location: Their jurisdiction path, or empty if the provider gives none.
    """

    login: str
    name: str
    roles: tuple[str, ...]
    managed: tuple[str, ...]
    token_id: str
    location: str


class IdTokenVerifier:
    """Verifies ID tokens of one provider. Its methods block, and are not thread-safe."""

    def __init__(self, settings: OidcSection) -> None:
        self._settings = settings
        self._keys: list[jwt.PyJWK] = []
        self._fetched_s = 0.0

    def verify(self, token: str, nonce: str, now_s: float) -> OidcUser:
        """Verify a token. A nonce in it must equal `nonce`; the device flow sets none.

        Raises:
            IntertieError: CREDENTIAL_INVALID, or UNREACHABLE if the provider is.
        """
        settings = self._settings
        try:
            claims = self._decode(token, now_s)
        except jwt.InvalidAudienceError:
            raise _refused(f"its audience is not {settings.client_id}") from None
        except jwt.InvalidIssuerError:
            raise _refused(f"its issuer is not {settings.issuer}") from None
        except jwt.ExpiredSignatureError:
            raise _refused("it has expired") from None
        except jwt.PyJWTError as exc:
            raise _refused(str(exc)[:200]) from None
        if claims.get("azp", settings.client_id) != settings.client_id:
            raise _refused(f"it was issued to another client than {settings.client_id}")
        if now_s - float(claims["iat"]) > MAX_AGE_S:
            raise _refused(f"it was issued over {MAX_AGE_S // 60} minutes ago")
        if claims.get("nonce", nonce) != nonce:
            raise _refused("its nonce belongs to another login")
        _check_groups_are_listed(claims, settings.groups_claim)
        login = login_of(claims)
        slug = re.sub(r"[^a-z0-9]+", "-", login.partition("@")[0].lower())[:40].strip("-")
        return OidcUser(
            login=login,
            name=f"{slug or 'user'}-{_digest(settings.issuer + ' ' + claims['sub'])[:10]}",
            roles=roles_of(claims, settings),
            managed=tuple(
                role.removeprefix(_MANAGER)
                for role in _granted(claims, settings)
                if role.startswith(_MANAGER)
            ),
            # Without the signature, because an ECDSA signature can be changed and stay valid.
            token_id=_digest(token.rpartition(".")[0])[:16],
            location=_location_of(claims, settings),
        )

    def _decode(self, token: str, now_s: float) -> dict[str, Any]:
        header = jwt.get_unverified_header(token)
        if header.get("alg") not in _ALGORITHMS:
            raise _refused("it is not signed with a public-key algorithm")
        key_id = header.get("kid")
        is_known = any(key.key_id == key_id for key in self._keys)
        if abs(now_s - self._fetched_s) > (KEYS_TTL_S if is_known else MIN_KEYS_TTL_S):
            self._keys, self._fetched_s = self._fetch_keys(), now_s
        for key in (key for key in self._keys if key_id in (None, key.key_id)):
            try:
                return jwt.decode(
                    token,
                    jwt.Key.load(key.key, header["alg"]),
                    audience=self._settings.client_id,
                    issuer=self._settings.issuer,
                    leeway=LEEWAY_S,
                    options={"require": ["sub", "exp", "iat"]},
                )
            except jwt.InvalidSignatureError, jwt.InvalidKeyError, TypeError:
                continue  # another key, or another type of key
        raise _refused(f"it is not signed by a key of {self._settings.issuer}")

    def _fetch_keys(self) -> list[jwt.PyJWK]:
        issuer = self._settings.issuer
        try:
            with httpx.Client(timeout=10, verify=system_tls_context()) as client:
                found = client.get(f"{issuer.rstrip('/')}/.well-known/openid-configuration")
                keys = client.get(found.raise_for_status().json()["jwks_uri"])
            return jwt.PyJWKSet.from_dict(keys.raise_for_status().json()).keys
        except (httpx.HTTPError, jwt.PyJWTError, ValueError, KeyError) as exc:
            raise error(
                Reason.UNREACHABLE,
                f"The federation cannot fetch the keys of {issuer}: {exc}.",
                remedy="Retry, or ask an administrator to check oidc.issuer.",
            ) from exc


def login_of(claims: dict[str, Any]) -> str:
    """Return the user's name at the provider."""
    return str(claims.get("email") or claims.get("preferred_username") or claims["sub"])[:200]


def roles_of(claims: dict[str, Any], settings: OidcSection) -> tuple[str, ...]:
    """Return the roles that the user's groups grant, least privileged first."""
    roles = dict.fromkeys(role.replace(_MANAGER, "project/") for role in _granted(claims, settings))
    privilege = {"billing-reader": 1, "billing": 2, "admin": 3}
    return tuple(sorted(roles, key=lambda role: privilege.get(role, 0)))


def _check_groups_are_listed(claims: dict[str, Any], name: str) -> None:
    """Refuse a token that only refers to its groups (OpenID Connect Core, section 5.6.2)."""
    is_elsewhere = name in claims.get("_claim_names", ()) or claims.get("hasgroups")
    if is_elsewhere and not claims.get(name):
        raise error(
            Reason.PERMISSION_DENIED,
            f"The provider left the claim {name!r} out of the ID token, as Microsoft Entra ID does "
            "for a user with over 200 groups.",
            remedy="Ask its administrator to send only the groups assigned to the application, or "
            "to use app roles with oidc.groups_claim = 'roles'.",
        )


def _granted(claims: dict[str, Any], settings: OidcSection) -> list[str]:
    found = claims.get(settings.groups_claim)
    groups = found if isinstance(found, list) else [found]
    return [role for group, roles in settings.groups.items() if group in groups for role in roles]


def _location_of(claims: dict[str, Any], settings: OidcSection) -> str:
    name = settings.location_claim
    location = str(claims.get(name) or "") if name else ""
    try:
        check_location(location, field=f"the claim {name}")
    except IntertieError as exc:
        remedy = "Ask the administrator of the provider to set a path such as DE or DE/DE-HE."
        raise credential_error(f"The ID token is not valid: {exc.message}", remedy) from None
    return location


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _refused(why: str) -> IntertieError:
    return credential_error(f"The ID token is not valid: {why}.", "Run intertie login again.")
