"""Issue a new CA certificate to a region whose CA has expired or is lost.

The region proves its identity by signing with its metering log key, so it needs no token and no
approval. It gets only the host names that an administrator approved earlier. A region that has
left, was removed or is banned cannot rejoin this way.
"""

from collections.abc import Sequence

from federation.domain.membership.registry import RegionRecord, membership_error
from federation.server.enrollment.context import EnrollmentContext
from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import join_pb2
from intertie.base.logs import logger
from intertie.billing.metering.log.note import NoteKey
from intertie.errors import IntertieError, Reason, error
from intertie.identity.hosts import check_hosts
from intertie.identity.issue import public_key_of_csr
from intertie.identity.public_keys import key_digest, key_to_text
from intertie.identity.requests import JoinRequest, JoinState
from intertie.identity.spiffe import region_trust_domain
from intertie.model import names
from intertie.transport.versions import negotiate
from serverlib.identity.proof import check_proof
from serverlib.wire.join import credentials_to_pb, request_to_pb

_log = logger(__name__)


class RejoinHandler:
    """Handles RequestJoin calls that carry a log key proof instead of a token."""

    def __init__(self, enrollment: EnrollmentContext) -> None:
        self._enrollment = enrollment

    async def request(self, request: pb.RequestJoinRequest, address: str) -> join_pb2.Join:
        """Issue a CA certificate for the CSR's key, if the proof covers that key."""
        enrollment, proof = self._enrollment, request.log_key_proof
        negotiate("the region", request.protocol_min, request.protocol_max)
        record = self._record(proof.region)
        key = public_key_of_csr(request.csr_pem)
        key_sha256 = key_digest(key)
        try:
            check_proof(
                NoteKey.parse(record.log_vkeys[-1]).public,
                proof.signature,
                region=record.id,
                key_sha256=key_sha256,
                signed_ms=proof.signed_ms,
                now_ms=enrollment.clock.now().utc_ms,
            )
        except IntertieError as exc:
            enrollment.throttle.record_failure(address, enrollment.clock.now())
            _log.warning("rejoin refused", region=record.id, address=address, error=str(exc))
            raise
        await self._check_hosts(record.id, request.hosts)
        join_request = self._new_join_request(
            request, record, key_to_text(key), key_sha256, address
        )
        issuance = await enrollment.registry.rebind(enrollment.issuer.issue_region_ca(join_request))
        _log.warning("region rejoined", region=record.id, address=address, key=key_sha256)
        message = request_to_pb(join_request)
        message.credentials.CopyFrom(credentials_to_pb(issuance, enrollment.issuer.trust_pem))
        message.federation.CopyFrom(enrollment.access.to_pb(record.id))
        return message

    async def _check_hosts(self, region: str, hosts: Sequence[str]) -> None:
        """Reject host names that were not in the region's latest approved request."""
        check_hosts(hosts, self._enrollment.access.trust_domain)
        requests = await self._enrollment.registry.requests()  # Newest first.
        approved = next(
            (r.hosts for r in requests if r.region == region and r.state is JoinState.APPROVED), ()
        )
        unapproved = sorted(set(hosts) - set(approved))
        if unapproved:
            raise error(
                Reason.PERMISSION_DENIED,
                (
                    f"{region} was not approved for {', '.join(unapproved)}; approved hosts: "
                    f"{', '.join(approved) or 'none'}."
                ),
                remedy="Rejoin with approved hosts (--host), or join with a new token.",
                metadata={"region": region},
            )

    def _record(self, region: str) -> RegionRecord:
        """Return the region's record if it may rejoin. All unknown names get the same error."""
        record = self._enrollment.record_of(region) if names.REGION.fullmatch(region) else None
        if record is None or not record.log_vkeys:
            raise error(
                Reason.PERMISSION_DENIED,
                f"No region {region[:40]!r} with a metering log is registered.",
                remedy="Join with a token (intertie admin token create --role region).",
            )
        rejection = membership_error(record)
        if rejection is not None:
            raise rejection
        if self._enrollment.bans.covers(self._subject(region), ""):
            raise error(
                Reason.BANNED,
                f"Region {region} is banned.",
                remedy="Ask an administrator of the federation.",
            )
        return record

    def _subject(self, region: str) -> str:
        domain = region_trust_domain(region, self._enrollment.access.trust_domain)
        return f"spiffe://{domain}/scheduler"

    def _new_join_request(
        self,
        request: pb.RequestJoinRequest,
        record: RegionRecord,
        key_pem: str,
        key_sha256: str,
        address: str,
    ) -> JoinRequest:
        now_ms = self._enrollment.clock.now().utc_ms
        return JoinRequest(
            id=f"rejoin-{record.id}",
            region=record.id,
            subject=self._subject(record.id),
            key_sha256=key_sha256,
            key_pem=key_pem,
            secret_sha256="",
            jurisdiction=record.jurisdiction,
            hosts=tuple(request.hosts),
            software=request.software,
            address=address,
            created_ms=now_ms,
            state=JoinState.APPROVED,
            decided_ms=now_ms,
            decider="log key",
            reason="proved its log key",
        )
