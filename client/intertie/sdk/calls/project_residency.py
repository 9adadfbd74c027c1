"""Apply a project's default residency before any payload leaves the client."""

from collections.abc import Awaitable, Callable
from functools import partial

from intertie.api.federation.v1.project_service_pb2 import GetProjectTrustRequest
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.base.interfaces import NS_PER_S
from intertie.model.spec import TaskSpec
from intertie.rules.residency import Policy
from intertie.rules.residency.trust import with_project_residency
from intertie.sdk.connection import Connection
from intertie.wire.projects import PROJECT_TRUST

_CACHE_NS = 10 * NS_PER_S


class ProjectResidency:
    """Reads the residency of one client's project. `parent` is `projects/{project}`.

    That it has none is cached briefly. The federation applies a newer one in any case.
    """

    def __init__(self, connection: Connection, get_policy: Callable[[], Awaitable[Policy]]) -> None:
        self._connection = connection
        self._get_policy = get_policy
        self._unrestricted_until_ns = 0

    async def read(self, parent: str) -> Callable[[TaskSpec], TaskSpec] | None:
        """Return `with_project_residency` for the project, or None if it has no residency."""
        connection = self._connection
        now_ns = connection.clock.now().boot_ns
        if now_ns >= self._unrestricted_until_ns:
            request = GetProjectTrustRequest(name=parent)
            trust = PROJECT_TRUST.from_pb(
                await connection.unary(ProjectServiceStub, "GetProjectTrust", request)
            )
            if trust.has_residency:
                return partial(with_project_residency, trust=trust, policy=await self._get_policy())
            self._unrestricted_until_ns = now_ns + _CACHE_NS
        return None

    async def apply(self, parent: str, spec: TaskSpec) -> TaskSpec:
        """Return one spec within the project's residency. Raises RESIDENCY_VIOLATION."""
        restrict = await self.read(parent)
        return restrict(spec) if restrict else spec
