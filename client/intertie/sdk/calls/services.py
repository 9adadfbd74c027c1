"""The methods of `Client` that manage services (docs/tasks/services.md)."""

import asyncio
import secrets
from collections.abc import Callable
from hashlib import sha256
from typing import Any

from intertie.api.federation.v1 import serving_service_pb2 as pb
from intertie.api.federation.v1.serving_service_pb2_grpc import ServingServiceStub
from intertie.errors import Reason, error
from intertie.model.services import RevisionState, Service
from intertie.model.spec import Replicas
from intertie.sdk.calls.client import ServiceClient
from intertie.wire.tasks import REPLICAS, SERVICE

DEFAULT_KEY = "default"
_POLL_S = 0.25


class ServiceCalls(ServiceClient):
    """Manages the project's services by name. Methods raise NOT_FOUND for an unknown name.

    To deploy or update a service, pass its spec to `create_task`, then call `wait_for_service`.
    """

    @property
    def _parent(self) -> str:
        raise NotImplementedError

    async def get_service(self, name: str) -> Service:
        """Return a service with its revisions, replicas, URLs and load."""
        return await self._call("GetService", pb.GetServiceRequest(name=self._service(name)))

    async def list_services(self) -> list[Service]:
        """Return the project's services, ordered by name."""
        request = pb.ListServicesRequest(parent=self._parent)
        response = await self.connection.unary(ServingServiceStub, "ListServices", request)
        return SERVICE.readable(response.services)

    async def wait_for_service(
        self, name: str, task_id: str, on_poll: Callable[[Service], None] = lambda _: None
    ) -> Service:
        """Wait until the revision with this task ID has replaced all others and is ready.

        Raises:
            IntertieError: WRONG_STATE if the revision fails or is replaced. The metadata `task` is
                the ID of the replica that failed last.
        """
        while True:
            on_poll(service := await self.get_service(name))
            revision = next((each for each in service.revisions if each.task == task_id), None)
            if revision is None or revision.state is RevisionState.RETIRED:
                raise error(
                    Reason.WRONG_STATE, f"Another revision of {name} has replaced this one."
                )
            if revision.state is RevisionState.FAILED:
                message = f"Revision {revision.number} of {name} failed: {revision.message}"
                serving = service.revision(RevisionState.SERVING)
                remedy = f"Revision {serving.number} is still serving." if serving else ""
                if serving and serving.replicas.bounds[0] and not service.count_ready():
                    remedy = f"The service is down until revision {serving.number} has restarted."
                metadata = {"task": revision.failed_task}
                raise error(Reason.WRONG_STATE, message, remedy=remedy, metadata=metadata)
            if service.settled:
                return service
            await asyncio.sleep(_POLL_S)

    async def scale_service(self, name: str, replicas: Replicas) -> Service:
        """Replace the bounds on the number of replicas, until the next deployment."""
        return await self._update(name, replicas=REPLICAS.to_pb(replicas))

    async def rollback_service(self, name: str, revision: int = 0) -> Service:
        """Roll back to a revision. The default is the last earlier revision that has not failed."""
        service = await self.get_service(name)
        working = [r.number for r in service.revisions if r.state is not RevisionState.FAILED]
        earlier = [number for number in working if number < service.newest.number]
        if not (revision or earlier):
            raise error(Reason.WRONG_STATE, f"{name} has no earlier revision that worked.")
        return await self._update(name, rollback_to=revision or earlier[-1])

    async def delete_service(self, name: str) -> Service:
        """Stop a service and delete its keys. Its tasks and their logs stay until deleted."""
        return await self._call("DeleteService", pb.DeleteServiceRequest(name=self._service(name)))

    async def create_service_key(
        self, name: str, key: str = DEFAULT_KEY, *, requests_per_minute: int = 0
    ) -> str:
        """Create the API key named `key` and return it. The server receives only its hash.

        Above `requests_per_minute`, a gateway answers 429. 0 means no limit.
        """
        token = f"itk_{secrets.token_urlsafe(32)}"
        await self._update(
            name,
            add_key=key,
            key_sha256=sha256(token.encode()).hexdigest(),
            key_requests_per_minute=requests_per_minute,
        )
        return token

    async def share_service_key(self, name: str, key: str, other: str) -> Service:
        """Make a key of the service `name` valid for the service `other` too, and return that."""
        found = next((each for each in (await self.get_service(name)).keys if each.id == key), None)
        if found is None:
            remedy = f"List the keys: intertie service key list {name}"
            raise error(Reason.NOT_FOUND, f"{name} has no key {key!r}.", remedy=remedy)
        return await self._update(
            other,
            add_key=key,
            key_sha256=found.sha256,
            key_requests_per_minute=found.requests_per_minute,
        )

    async def revoke_service_key(self, name: str, key: str) -> Service:
        """Revoke the API key named `key`. A disconnected region accepts it until it reconnects."""
        return await self._update(name, revoke_key=key)

    async def _update(self, name: str, **changes: Any) -> Service:  # noqa: ANN401 - request fields
        request = pb.UpdateServiceRequest(name=self._service(name), **changes)
        return await self._call("UpdateService", request)

    def _service(self, name: str) -> str:
        return name if name.startswith("projects/") else f"{self._parent}/services/{name}"

    async def _call(self, method: str, request: object) -> Service:
        return SERVICE.from_pb(await self.connection.unary(ServingServiceStub, method, request))
