"""Redeem a partner's region token, and keep the certificates of that membership valid.

The region joins as any other region does, but it names no hosts, because it only dials out.
"""

import asyncio
import random
from collections.abc import Callable

from cryptography import x509

from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.authority import root_pin
from intertie.identity.ca_files import load_authority
from intertie.identity.files import read_private
from intertie.identity.issue import create_csr
from intertie.identity.join_string import JoinString, Purpose, parse_join_string
from intertie.identity.public_keys import key_digest
from intertie.identity.requests import JoinState
from intertie.model.names import REGION
from intertie.model.partners import Partner
from intertie.model.units import DAY_MS
from intertie.sdk.membership.identity_files import load_or_create_ca_key, write_ca
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.values import Join, LogKeyProof
from intertie.transport.renewal import self_renewal
from regional.adapters.membership import FederationMembership
from regional.adapters.partners.directory import PartnerDirectory, PartnerRecord
from serverlib.identity.proof import prove
from serverlib.setup.region_setup import issue_identities
from serverlib.store.sweeper import Sweeper

JOIN_TIMEOUT_S = 45.0
RENEW_CA_AFTER_MS = 7 * DAY_MS
"""A CA lasts for years. But a renewal also fetches the partner's roots, which it may rotate."""

_log = logger(__name__)


def parse_region_token(text: str) -> JoinString:
    """Parse a token that a region can redeem. Raises INVALID_FIELD."""
    token = parse_join_string(text)
    if token.purpose is not Purpose.REGION:
        remedy = "Ask the other federation for: intertie admin token create --role region"
        raise invalid("token", f"is a {token.purpose} token, not a region token.", remedy=remedy)
    if not token.endpoint:
        raise invalid("token", "does not end in @HOST:PORT.", remedy="Copy the whole token again.")
    return token


def has_root(membership: FederationMembership, pin: str) -> bool:
    """Return whether a pin is that of a membership's federation. Trust domains can be equal."""
    roots = x509.load_pem_x509_certificates(membership.identity.latest().trust_pem)
    return pin in map(root_pin, roots)


async def redeem(directory: PartnerDirectory, token: JoinString, jurisdiction: str) -> Join:
    """Redeem a token. If the request is approved, write the certificates and the record.

    The key is stored before the token is used, so a repeated call continues the same request.

    Raises:
        IntertieError: JOIN_TOKEN_INVALID; JOIN_REJECTED; ALREADY_EXISTS; IDENTITY_INVALID if the
            server is not the token's; WRONG_STATE if it does not answer.
    """
    try:
        async with (
            asyncio.timeout(JOIN_TIMEOUT_S),
            await JoinClient.open(token.endpoint, token.reveal()) as joiner,
        ):
            return await _redeem(directory, joiner, jurisdiction)
    except TimeoutError:
        cause = "It has not answered."
    except IntertieError as exc:
        if exc.reason is Reason.ALREADY_EXISTS:
            raise error(
                Reason.ALREADY_EXISTS,
                f"The token is for a region ID that {directory.name} has already used.",
                remedy="An ID cannot be used again, because it names a metering log. "
                "Ask for a token with a new region ID.",
            ) from None
        if exc.entry.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
            raise
        cause = exc.message
    # With UNREACHABLE, the operator's client would retry, and then blame this region.
    raise error(
        Reason.WRONG_STATE,
        f"The region cannot reach {directory.name} at {token.endpoint}. {cause}",
        remedy="Check that the region's host can reach that address, and repeat the command.",
    )


async def _redeem(directory: PartnerDirectory, joiner: JoinClient, jurisdiction: str) -> Join:
    key, is_repeated = await asyncio.to_thread(load_or_create_ca_key, directory.ca)
    join = await _earlier_request(joiner) if is_repeated else None
    if join is None or join.key_sha256 != key_digest(key.public_key()):
        try:
            join = await joiner.request_join(create_csr(key), jurisdiction=jurisdiction)
        except IntertieError as exc:
            # After an outage, the partner may have bound the token to this key.
            if not is_repeated and exc.entry.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                await asyncio.to_thread(directory.delete)
            raise
    if join.state is JoinState.REJECTED:
        await asyncio.to_thread(directory.delete)
        message = f"{directory.name} has rejected this region: {join.reason}."
        raise error(Reason.JOIN_REJECTED, message, remedy="Ask whoever gave you the token.")
    if join.state is JoinState.REQUESTED:
        return join
    access = join.federation
    if join.credentials is None or access is None or not REGION.fullmatch(join.region):
        raise error(Reason.INVALID_FIELD, f"{directory.name} has sent no valid certificate.")
    partner = Partner(
        name=directory.name,
        region=join.region,
        trust_domain=joiner.pinned.trust_domain,
        endpoints=access.endpoints,
    )
    record = PartnerRecord(
        partner=partner,
        token_id=joiner.token.token_id,
        join_endpoint=joiner.endpoint,
        grant_keys=access.grant_keys,
        witnesses=access.witnesses,
    )
    ca = await asyncio.to_thread(write_ca, directory.ca, key, join.credentials, joiner, join.region)
    await asyncio.to_thread(issue_identities, directory.path, ca, (), only="identity")
    await asyncio.to_thread(directory.write_record, record)
    return join


async def _earlier_request(joiner: JoinClient) -> Join | None:
    """Return the request that has used the token. This still works after the token has expired."""
    try:
        return await joiner.get_join()
    except IntertieError as exc:
        if exc.reason is not Reason.JOIN_TOKEN_INVALID:
            raise
    return None


class PartnerCertificates:
    """Renews the scheduler's certificate from the membership's CA, and that CA at the partner.

    Raises:
        IntertieError: CONFIG_INVALID if the CA cannot be read.
    """

    def __init__(
        self,
        directory: PartnerDirectory,
        membership: FederationMembership,
        clock: Clock,
        rng: random.Random,
        is_clock_trusted: Callable[[], bool],
    ) -> None:
        self._directory = directory
        self._membership = membership
        self._clock = clock
        self._ca = load_authority(directory.ca, membership.trust_domain, membership.region)
        self._renewal = self_renewal(
            membership.identity, lambda: self._ca, clock, rng, is_clock_trusted
        )
        self._ca_renewal = Sweeper(f"renewal of the CA for {directory.name}", self.renew_ca_if_due)

    def start(self) -> None:
        """Start renewing in the background."""
        self._renewal.start()
        self._ca_renewal.start()

    async def stop(self) -> None:
        """Stop renewing. Idempotent."""
        await self._ca_renewal.stop()
        await self._renewal.stop()

    async def renew_ca_if_due(self) -> int:
        """Get a new certificate for the same CA key, as `intertie server rejoin` does. Return 0."""
        now_ms = self._clock.now().utc_ms
        issued_ms = self._ca.cert.not_valid_before_utc.timestamp() * 1000
        if now_ms < issued_ms + RENEW_CA_AFTER_MS:
            return 0
        directory = self._directory
        region = self._membership.region
        key = self._ca.key
        seed = bytes.fromhex(read_private(directory.path / "keys" / "log.key").decode())
        signature = prove(seed, region, key_digest(key.public_key()), now_ms)
        proof = LogKeyProof(region=region, signed_ms=now_ms, signature=signature)
        endpoint = directory.read_record().join_endpoint
        async with await JoinClient.open_pinned(endpoint, root_pin(self._ca.root)) as joiner:
            join = await joiner.rejoin(create_csr(key), proof)
        if join.credentials is None:
            raise error(Reason.INVALID_FIELD, f"{directory.name} has sent no certificate.")
        self._ca = write_ca(directory.ca, key, join.credentials, joiner, region)
        await self._renewal.renew()
        _log.info("CA certificate renewed", partner=directory.name)
        return 0
