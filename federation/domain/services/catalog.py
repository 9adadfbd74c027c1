"""The stored services, and the requests that change them.

A revision's task stays live while a rollback to the revision is possible. This protects its files,
payload and secrets from garbage collection.
"""

from collections.abc import Callable, Collection

from federation.domain.effects import EffectBuffer
from federation.domain.events import ChangeService
from federation.domain.rows import SERVICE
from federation.domain.services.routes import Routes, settings_of
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.service_routes import MODEL_ENDPOINT
from intertie.model.services import Revision, RevisionState, Service, ServiceKey
from intertie.model.spec import TaskSpec
from intertie.model.task import Task

MAX_SERVICES, MAX_KEYS = 50, 20
"""Services per project, and keys per service. All routes of a region must fit into one message."""
KEPT_REVISIONS = 3
"""A service keeps this many retired revisions, and as many failed ones."""


class Catalog:
    """Owns the service records. `cancel` takes the ID of a task and a reason.

    Attributes:
        services: By `Service.path`. Callers only read it.
        modified: The paths of the services that have changed. The controller clears it.
    """

    def __init__(
        self, effects: EffectBuffer, routes: Routes, cancel: Callable[[str, str], None]
    ) -> None:
        self.services: dict[str, Service] = {}
        self.modified: dict[str, None] = {}
        self._effects = effects
        self._routes = routes
        self._cancel = cancel

    def load(self, service: Service) -> None:
        """Put a service into memory without storing it."""
        self.services[service.path] = service
        self.modified[service.path] = None

    def get(self, path: str) -> Service:
        """Return a service by `PROJECT/NAME`. Raises NOT_FOUND."""
        if path not in self.services:
            message = "There is no projects/{}/services/{}.".format(*path.split("/"))
            raise error(Reason.NOT_FOUND, message, remedy="List them: intertie service list")
        return self.services[path]

    def check(self, project: str, spec: TaskSpec) -> IntertieError | None:
        """Return why a spec cannot be deployed, or None."""
        assert spec.service is not None, "the spec is not a service"
        service = self.services.get(f"{project}/{spec.name}")
        if service is not None and service.protocol is not spec.service.protocol:
            remedy = "Delete the service first, or use another name."
            return invalid("service.protocol", f"must stay {service.protocol}", remedy=remedy)
        count = len(self.of_project(project))
        if service is None and count >= MAX_SERVICES:
            message = f"projects/{project} has {count} services, which is the limit."
            return error(Reason.QUOTA_EXCEEDED, message, remedy="Delete a service.")
        if conflict := self._model_conflict(project, spec.name, spec.service.models):
            return conflict
        allowed = self._routes.allowed_regions(project, spec, spec.service.replicas)
        refused = [each.name for each in spec.service.replicas.regions if each.name not in allowed]
        private = changed(spec, service=changed(spec.service, public=False))
        with_keys = self._routes.allowed_regions(project, private, spec.service.replicas)
        if refused or not allowed:
            if closed := [region for region in with_keys if region not in allowed]:
                return error(
                    Reason.NO_MATCHING_REGION,
                    f"service.public: public services are not allowed in {', '.join(closed)}.",
                    remedy="Remove service.public and use API keys, or ask the region's operator "
                    "to set gateway.public_services.",
                )
            return error(
                Reason.NO_MATCHING_REGION,
                f"{spec.name} cannot be served in {', '.join(refused) or 'any region'}.",
                remedy="It needs a trusted region that has services turned on, and that residency "
                "and placement allow (see `intertie plan`). To turn them on in a lab, run on its "
                "head: intertie server init --services",
            )
        return None

    def of_project(self, project: str) -> list[Service]:
        """Return the services of a project."""
        return [service for service in self.services.values() if service.project == project]

    def _model_conflict(
        self, project: str, name: str, models: Collection[str]
    ) -> IntertieError | None:
        """Return why the project's `/v1` would be ambiguous if `name` served these models."""
        others = {each.name: each.models for each in self.of_project(project) if each.name != name}
        for other, taken in others.items():
            if shared := taken.intersection(models):
                message = f"service.models: the service {other} already serves {min(shared)}."
                remedy = f"Use another model name, or deploy {other} without it first."
                return error(Reason.ALREADY_EXISTS, message, remedy=remedy)
        if MODEL_ENDPOINT in (name, *others) and (models or any(others.values())):
            message = f"service.models and the service {MODEL_ENDPOINT} would have the same URL."
            return error(Reason.ALREADY_EXISTS, message, remedy="Give that service another name.")
        return None

    def deploy(self, task: Task) -> None:
        """Add a new revision, and create its service if necessary."""
        settings, name = settings_of(task), task.display_name
        new = Service(project=task.project, name=name, protocol=settings.protocol, user=task.user)
        service = self.services.get(new.path, new)
        number = service.revisions[-1].number + 1 if service.revisions else 1
        revision = Revision(
            number=number,
            task=task.id,
            replicas=settings.replicas,
            created_ms=task.created_ms,
            models=settings.models,
        )
        service = _abandon_update(service, f"revision {number} replaced it")
        self.store(changed(service, revisions=(*service.revisions, revision)))

    def change(self, event: ChangeService) -> None:
        """Apply a request, and reply with the service."""
        try:
            service = _apply(self.get(event.path), event)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        conflict = self._model_conflict(service.project, service.name, service.models)
        if event.rollback_to and conflict:
            self._effects.fail(event.correlation_id, conflict)
            return
        self.store(changed(service, revisions=()) if event.delete else service)
        self._effects.reply(event.correlation_id, service)

    def store(self, service: Service) -> Service:
        """Store a service, or delete it if it has no revisions. Cancel failed and old revisions."""
        before, kept = self.services.get(service.path), list(service.revisions)
        if service == before:
            return service
        for state in (RevisionState.RETIRED, RevisionState.FAILED):
            for revision in [each for each in kept if each.state is state][:-KEPT_REVISIONS]:
                kept.remove(revision)
        service = changed(service, revisions=tuple(kept))
        self.load(service)
        if kept:
            self._effects.write_global(SERVICE, service.path, service)
        else:
            self._effects.erase_global(SERVICE, self.services.pop(service.path).path)
        needed = {each.task for each in kept if each.state is not RevisionState.FAILED}
        for revision in before.revisions if before else ():
            if revision.task not in needed:
                self._cancel(revision.task, "the service no longer needs this revision")
        self._routes.is_outdated = True
        return service


def with_revision(service: Service, revision: Revision | None, **changes: object) -> Service:
    """Return a copy of the service with changed fields in `revision`, which may be None."""
    number = revision.number if revision else 0
    revisions = (changed(r, **changes) if r.number == number else r for r in service.revisions)
    return changed(service, revisions=tuple(revisions))


def _abandon_update(service: Service, reason: str) -> Service:
    update = service.revision(RevisionState.DEPLOYING)
    return with_revision(service, update, state=RevisionState.FAILED, message=reason)


def _apply(service: Service, event: ChangeService) -> Service:
    if event.replicas is not None:
        if service.current is None:
            message = f"{service.name} has no working revision."
            raise error(Reason.WRONG_STATE, message, remedy="Deploy it again.")
        for state in (RevisionState.SERVING, RevisionState.DEPLOYING):
            service = with_revision(service, service.revision(state), replicas=event.replicas)
    if event.rollback_to:
        service = _roll_back(service, event.rollback_to)
    if event.add_key is not None:
        service = _add_key(service, event.add_key)
    if event.revoke_key is not None:
        keys = tuple(key for key in service.keys if key.id != event.revoke_key)
        if keys == service.keys:
            raise error(Reason.NOT_FOUND, f"{service.name} has no key {event.revoke_key[:60]!r}.")
        service = changed(service, keys=keys)
    return service


def _roll_back(service: Service, number: int) -> Service:
    usable = {r.number: r for r in service.revisions if r.state is not RevisionState.FAILED}
    if number not in usable:
        known = ", ".join(map(str, usable)) or "none"
        raise invalid("revision", f"{number} has failed or is not kept; available: {known}")
    if usable[number].state is not RevisionState.DEPLOYING:
        service = _abandon_update(service, f"rolled back to revision {number}")
    retired = usable[number] if usable[number].state is RevisionState.RETIRED else None
    return with_revision(service, retired, state=RevisionState.DEPLOYING)


def _add_key(service: Service, new: ServiceKey) -> Service:
    existing = next((key for key in service.keys if key.id == new.id), None)
    if existing is not None and existing.sha256 != new.sha256:
        message = f"{service.name} already has a key named {new.id}."
        raise error(Reason.ALREADY_EXISTS, message, remedy="Revoke it, or choose another name.")
    if existing is None and len(service.keys) >= MAX_KEYS:
        message = f"{service.name} has {MAX_KEYS} keys, which is the limit."
        raise error(Reason.QUOTA_EXCEEDED, message, remedy="Revoke a key.")
    return service if existing else changed(service, keys=(*service.keys, new))
