"""Apply a project's default residency before any payload leaves the client."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from intertie.api.federation.v1.project_service_pb2 import GetProjectTrustRequest
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.api.federation.v1.task_service_pb2 import CheckResidencyRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import NS_PER_S
from intertie.base.partial import check_complete
from intertie.model.project import ProjectTrust
from intertie.model.spec import Residency, RunSpec, TaskSpec
from intertie.rules.residency import Policy, constraints_of
from intertie.rules.residency.inheritance import with_run_residency
from intertie.rules.residency.trust import with_project_residency
from intertie.sdk.connection import Connection
from intertie.wire.projects import PROJECT_TRUST
from intertie.wire.secrets import RESIDENCY
from intertie.wire.tasks import spec_to_pb

_CACHE_NS = 10 * NS_PER_S


async def read_trust(connection: Connection, parent: str) -> ProjectTrust:
    """Return the trusted regions and the default residency of `projects/{project}`."""
    request = GetProjectTrustRequest(name=parent)
    response = await connection.unary(ProjectServiceStub, "GetProjectTrust", request)
    trust = PROJECT_TRUST.from_pb(response)
    check_complete(type(trust))  # An unknown setting may restrict where files may go.
    return trust


class ProjectResidency:
    """Reads the residency of one client's project. `parent` is `projects/{project}`.

    That it has none is cached briefly. The cache is used only for specs without a residency.
    """

    def __init__(self, connection: Connection, get_policy: Callable[[], Awaitable[Policy]]) -> None:
        self._connection = connection
        self._get_policy = get_policy
        self._unrestricted_until_ns = 0

    async def read(
        self, parent: str, specs: Iterable[TaskSpec]
    ) -> Callable[[TaskSpec], TaskSpec] | None:
        """Return `with_project_residency` for the project, or None if it has no residency."""
        connection = self._connection
        if connection.is_in_run:
            return await self._read_for_run(parent)
        now_ns = connection.clock.now().boot_ns
        # The federation cannot tighten the residency of a payload that a gateway stores.
        may_use_gateway = any(constraints_of(spec).is_restricted for spec in specs)
        if may_use_gateway or now_ns >= self._unrestricted_until_ns:
            self._unrestricted_until_ns = 0
            trust = await read_trust(connection, parent)
            if trust.has_residency:
                return partial(with_project_residency, trust=trust, policy=await self._get_policy())
            self._unrestricted_until_ns = now_ns + _CACHE_NS
        return None

    async def _read_for_run(self, parent: str) -> Callable[[TaskSpec], TaskSpec] | None:
        """The residency that an empty spec would get is that of both the run and its project."""
        request = CheckResidencyRequest(parent=parent, spec=spec_to_pb(TaskSpec(run=RunSpec())))
        response = await self._connection.unary(TaskServiceStub, "CheckResidency", request)
        residency = RESIDENCY.from_pb(response.residency)
        check_complete(type(residency))
        if residency == Residency():
            return None
        return partial(with_run_residency, run=residency, policy=await self._get_policy())

    async def apply(self, parent: str, spec: TaskSpec) -> TaskSpec:
        """Return one spec within the project's residency. Raises RESIDENCY_VIOLATION."""
        restrict = await self.read(parent, [spec])
        return restrict(spec) if restrict else spec
