"""ServingService: read, scale, roll back and delete services, and manage their API keys."""

import re

from federation.domain.events import ChangeService
from federation.server.ownership import require_owner
from federation.server.task.reader import TaskReader, parse_project
from intertie.api.federation.v1 import serving_service_pb2 as pb
from intertie.api.federation.v1.serving_service_pb2_grpc import ServingServiceServicer
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model import names
from intertie.model.services import Service, ServiceKey
from intertie.model.validate.services import check_replicas
from intertie.model.validate.violations import Violations
from intertie.wire.failures import STAGING_PROGRESS
from intertie.wire.tasks import REPLICAS, SERVICE
from serverlib.blobs.root import is_digest
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop

_NAME = re.compile(rf"projects/({names.PROJECT.pattern})/services/({names.SERVICE.pattern})")


class ServingServicer(ServingServiceServicer):
    """Implements ServingService. The authorization layer limits a user to their own project."""

    def __init__(self, commit_loop: CommitLoop, tasks: TaskReader, clock: Clock) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._clock = clock

    async def GetService(self, request: pb.GetServiceRequest, context: Context) -> pb.Service:
        return self._describe(self._tasks.core.catalog.get(_path(request.name)))

    async def ListServices(
        self, request: pb.ListServicesRequest, context: Context
    ) -> pb.ListServicesResponse:
        project, services = parse_project(request.parent), self._tasks.core.catalog.services
        own = (services[path] for path in sorted(services) if services[path].project == project)
        return pb.ListServicesResponse(services=map(self._describe, own))

    async def UpdateService(self, request: pb.UpdateServiceRequest, context: Context) -> pb.Service:
        replicas = REPLICAS.from_pb(request.replicas)
        key = None
        violations = Violations()
        check_replicas(replicas, violations)
        if request.add_key or request.key_sha256:
            now_ms = self._clock.now().utc_ms
            key = ServiceKey(
                id=request.add_key,
                sha256=request.key_sha256,
                created_ms=now_ms,
                requests_per_minute=request.key_requests_per_minute,
                user=caller().name,
            )
            if key.requests_per_minute < 0:
                violations.add("key_requests_per_minute", "must not be negative")
            if not (names.SERVICE.fullmatch(key.id) and is_digest(key.sha256)):
                violations.add("add_key", "needs a name of up to 40 of a-z, 0-9 and -, and a hash")
        violations.raise_if_any()
        event = ChangeService(
            path=_path(request.name),
            replicas=replicas if request.HasField("replicas") else None,
            rollback_to=request.rollback_to,
            add_key=key,
            revoke_key=request.revoke_key if request.HasField("revoke_key") else None,
        )
        return await self._change(event)

    async def DeleteService(self, request: pb.DeleteServiceRequest, context: Context) -> pb.Service:
        return await self._change(ChangeService(path=_path(request.name), delete=True))

    async def _change(self, event: ChangeService) -> pb.Service:
        before = self._tasks.core.catalog.get(event.path)
        name = f"projects/{before.project}/services/{before.name}"
        require_owner(self._tasks, caller(), name, before.user)
        service = await self._commit_loop.call(lambda id_: changed(event, correlation_id=id_))
        assert isinstance(service, Service), "expected a Service"
        return self._describe(service)

    def _describe(self, service: Service) -> pb.Service:
        core = self._tasks.core
        message = SERVICE.to_pb(core.services.describe(service))
        for site in message.regions:
            site.reachable = bool(core.fleet.session_of(site.region))
            if gateway := core.registry.records[site.region].gateway:
                site.url = f"https://{gateway.service_address}/{service.path}/"
                site.trust_pem = gateway.trust_pem
                site.public_certificate = gateway.public_certificate
        for replica in message.replicas:
            task = core.tasks.live[replica.task]
            wait = core.explainer.wait_of(task, self._clock.now())
            if wait and wait.is_routine and not (task.run and task.run.wait):
                wait = None  # The replica's state says as much.
            notes = (replica.message, wait.detail if wait else "")
            replica.message = "; ".join(filter(None, notes))
            if task.run is not None and task.run.progress is not None:
                STAGING_PROGRESS.fill(task.run.progress, replica.progress)
        return message


def _path(name: str) -> str:
    if (match := _NAME.fullmatch(name)) is None:
        raise invalid("name", f"{name[:120]!r} is not projects/PROJECT/services/NAME")
    return f"{match[1]}/{match[2]}"
