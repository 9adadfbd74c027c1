"""What the region's services use of its memberships. `regional.adapters` implements it."""

from typing import Protocol

from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.identity.load import IdentityDirectory
from intertie.model.partners import PartnerStatus
from regional.metering.membership_log import MembershipLog
from regional.storage.peers import Peers


class _DebugStubs(Protocol):
    def debug(self) -> DebugServiceStub: ...


class MembershipView(Protocol):
    """The region's membership in its own federation, or in a partner."""

    federation: str
    region: str
    identity: IdentityDirectory
    log: MembershipLog
    peers: Peers

    @property
    def stubs(self) -> _DebugStubs:
        """The stubs for the federation's services."""

    @property
    def is_dismissed(self) -> bool:
        """Whether the federation has removed the region."""

    @property
    def session_problem(self) -> str:
        """Why there is no session, or ""."""

    def rotate_log_key(self) -> str:
        """Replace the key of the metering log, and return its verifier key."""


class MembershipFinder(Protocol):
    """All memberships of the region."""

    def get(self, federation: str) -> MembershipView | None:
        """Return the membership in a federation, if the region has one."""

    def of(self, project: str) -> MembershipView:
        """Return the membership in a project's federation. Raises IntertieError without one."""


class PartnerControl(Protocol):
    """Adds and removes partners. The methods raise IntertieError."""

    async def add(self, name: str, token_text: str) -> PartnerStatus:
        """Join a federation with its token, and lend to it."""

    async def statuses(self, month: str = "") -> list[PartnerStatus]:
        """Return all partners, sorted by name. With a month, ask each what it owes."""

    async def remove(self, name: str, *, discard: bool) -> PartnerStatus:
        """Begin or continue to leave a partner."""
