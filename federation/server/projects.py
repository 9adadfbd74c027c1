"""ProjectService: read and change the settings and quotas of projects."""

from collections.abc import Awaitable, Callable, Collection

from federation.domain.events import SetProject, SetProjectHome, SetProjectTrust
from federation.domain.tasks.residency_checks import check_against
from federation.server.ownership import require_manager
from federation.server.spending import SpendingReader
from federation.server.task.lists import page_size
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import project_service_pb2 as pb
from intertie.api.federation.v1 import states_pb2
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceServicer
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import IntertieError, invalid
from intertie.formats.text import format_time
from intertie.identity.location import check_location
from intertie.identity.spiffe import Role
from intertie.model.members import MemberRole
from intertie.model.money import Money
from intertie.model.names import PROJECT as PROJECT_ID
from intertie.model.project import MAX_WEIGHT, ProjectSettings, ProjectTrust, Quotas, UserLimit
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import OnDisconnect, RegionState
from intertie.model.tags import suggestion
from intertie.model.validate import validate
from intertie.wire.projects import ACTIVITY, PROJECT, PROJECT_SETTINGS, PROJECT_TRUST
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.wire.tokens import Tokens

MANAGER_SETTINGS = frozenset({"user_device_millis", "user_limit"})
"""The fields of `ProjectSettings` and `Quotas` that a project's managers may set and reset."""


class ProjectServicer(ProjectServiceServicer):
    """Implements ProjectService. The authorization layer limits a user to their own project."""

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        tokens: Tokens,
        clock: Clock,
        spending: SpendingReader,
        stored_bytes: Callable[[str], int],
        invited_regions: Callable[[], Awaitable[Collection[str]]],
    ) -> None:
        self._invited_regions = invited_regions
        self._stored_bytes = stored_bytes
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._tokens = tokens
        self._clock = clock
        self._spending = spending

    async def GetProject(self, request: pb.GetProjectRequest, context: Context) -> pb.Project:
        id_, projects = resource_id(request.name), self._tasks.core.projects
        if not projects.exists(id_) and id_ != caller().project:
            raise projects.not_found(id_)
        await self._spending.refresh()
        return self._read(id_)

    async def GetProjectTrust(
        self, request: pb.GetProjectTrustRequest, context: Context
    ) -> pb.ProjectTrust:
        return PROJECT_TRUST.to_pb(self._tasks.core.projects.trust(resource_id(request.name)))

    async def SetProjectTrust(
        self, request: pb.SetProjectTrustRequest, context: Context
    ) -> pb.ProjectTrust:
        id_, trust = resource_id(request.name), PROJECT_TRUST.from_pb(request.trust)
        require_manager(self._tasks, caller(), id_, "choose the trusted regions")
        self._tasks.check_project(id_, caller())
        trust = changed(trust, regions=tuple(sorted(set(trust.regions))))
        await self._validate_trust(id_, trust)
        await self._commit_loop.call(
            lambda n: SetProjectTrust(
                correlation_id=n, id=id_, trust=trust, stop_runs=request.stop_runs
            )
        )
        return PROJECT_TRUST.to_pb(trust)

    async def _validate_trust(self, project: str, trust: ProjectTrust) -> None:
        invited = await self._invited_regions()
        core = self._tasks.core
        known = (*core.registry.records, *invited, *core.projects.trust(project).regions)
        # Whoever joined under a misspelt name would be trusted.
        if unknown := [region[:60] for region in trust.regions if region not in known]:
            message = f"there is no region {unknown[0]!r}{suggestion(unknown[0], known)}"
            raise invalid("trust.regions", message, remedy="See: intertie region list")
        spec = TaskSpec(run=RunSpec(command=("-",)), residency=trust.residency)
        validate(spec)
        check_against(core.router.policy, spec)

    async def SetProjectHome(
        self, request: pb.SetProjectHomeRequest, context: Context
    ) -> pb.Project:
        id_ = resource_id(request.name)
        require_manager(self._tasks, caller(), id_, "choose the project's home")
        self._tasks.check_project(id_, caller())
        if request.home and request.home != self._tasks.core.projects.get(id_).home:
            self._validate_home(id_, request.home)
        if request.on_disconnect and request.on_disconnect != states_pb2.ON_DISCONNECT_STAY:
            raise invalid("on_disconnect", "a project's default can only be stay")
        default = OnDisconnect.STAY if request.on_disconnect else None
        await self._commit_loop.call(
            lambda n: SetProjectHome(
                correlation_id=n, id=id_, home=request.home, on_disconnect=default
            )
        )
        return self._read(id_)

    def _validate_home(self, project: str, home: str) -> None:
        core = self._tasks.core
        gone = (RegionState.LEFT, RegionState.REMOVED)
        known = [record.id for record in core.registry.records.values() if record.state not in gone]
        if home not in known:
            message = f"there is no region {home[:60]!r}{suggestion(home[:60], tuple(known))}"
            raise invalid("home", message, remedy="See: intertie region list")
        if core.registry.records[home].only_lends:
            message = f"{home} belongs to another federation and only lends, so it cannot be a home"
            raise invalid("home", message, remedy="Tasks borrow there without any setting.")
        if refusal := core.router.refusal(project, home):
            trusted = core.projects.trust(project).regions
            option = f"--add {home}" if trusted and home not in trusted else "--within AREAS"
            remedy = f"First run: intertie project trust {project} {option}"
            raise invalid("home", refusal, remedy=remedy)

    async def ListProjects(
        self, request: pb.ListProjectsRequest, context: Context
    ) -> pb.ListProjectsResponse:
        await self._spending.refresh()
        own, size = caller().project, page_size(request.page_size, 100)
        ids = [own] if own else self._tasks.core.projects.names
        page, token = self._tokens.paginate("projects", (), request.page_token, ids, size)
        return pb.ListProjectsResponse(projects=map(self._read, page), next_page_token=token)

    async def GetActivity(self, request: pb.GetActivityRequest, context: Context) -> pb.Activity:
        project = resource_id(request.name) if request.name else caller().project or ""
        if project:
            self._tasks.check_project(project, caller())
        return ACTIVITY.to_pb(self._tasks.core.activity.activity(project, self._clock.now().utc_ms))

    async def CreateProject(self, request: pb.CreateProjectRequest, context: Context) -> pb.Project:
        return await self._set(request, create=True)

    async def UpdateProject(self, request: pb.UpdateProjectRequest, context: Context) -> pb.Project:
        return await self._set(request, create=False)

    def _read(self, id_: str) -> pb.Project:
        core, now_ms = self._tasks.core, self._clock.now().utc_ms
        project, currency = core.projects.get(id_), core.accounts.currency
        shown = changed(
            core.projects.with_usage(project, now_ms),
            quotas=core.projects.quotas(id_),
            quota_usage=changed(core.quotas.usage(id_), stored_bytes=self._stored_bytes(id_)),
            spent=Money.of_nanos(currency, core.accounts.spent_nanos(id_, currency, now_ms)),
        )
        return PROJECT.to_pb(shown)

    async def _set(
        self, request: pb.CreateProjectRequest | pb.UpdateProjectRequest, *, create: bool
    ) -> pb.Project:
        id_, settings = resource_id(request.name), PROJECT_SETTINGS.from_pb(request.settings)
        require_manager(self._tasks, caller(), id_, "change the project")
        if caller().role is not Role.ADMIN:
            _check_manager_settings(request.settings)
            create = not self._tasks.core.projects.exists(id_)  # It has no task yet.
        _validate(settings)
        if settings.user_limit is not None:
            self._validate_user_limit(id_, settings.user_limit)
        if settings.monthly_budget is not None:  # It must count what was spent before it.
            await self._spending.refresh(force=True)
        await self._commit_loop.call(
            lambda n: SetProject(correlation_id=n, id=id_, create=create, settings=settings)
        )
        return self._read(id_)

    def _validate_user_limit(self, project: str, limit: UserLimit) -> None:
        members = self._tasks.core.members.of_project(project)
        # A removed member's limit can still be removed.
        is_removal = limit.device_millis is None
        names = tuple(m.name for m in members if is_removal or m.role is not MemberRole.REMOVED)
        if limit.user not in names:
            message = f"{project} has no member {limit.user[:63]!r}{suggestion(limit.user, names)}"
            raise invalid(
                "user_limit.user", message, remedy=f"See: intertie project show {project}"
            )
        if (limit.device_millis or 0) < 0:
            raise invalid("user_limit.device_millis", "must be at least 0")
        if limit.until_ms and limit.until_ms <= self._clock.now().utc_ms:
            message = f"{format_time(limit.until_ms)} has passed"
            raise invalid("user_limit.until_time", message, remedy="Choose a later time.")


def _check_manager_settings(settings: pb.ProjectSettings) -> None:
    fields = (*settings.ListFields(), *settings.quotas.ListFields())
    names = {field.name for field, _ in fields} - {"quotas", "reset"}
    if refused := names.union(settings.reset) - MANAGER_SETTINGS:
        raise denied(f"{min(refused)[:80]}: only an administrator may change this setting.")


def _validate(settings: ProjectSettings) -> None:
    if not 0 <= settings.weight <= MAX_WEIGHT:
        raise invalid("weight", f"must be between 1 and {MAX_WEIGHT}")
    check_location(settings.location)
    if settings.payer:
        resource_id(f"accounts/{settings.payer}", "accounts", "payer")
    if settings.monthly_budget is not None and settings.monthly_budget.total_nanos < 0:
        raise invalid("monthly_budget", "must not be negative")
    for name in Quotas.__struct_fields__:
        limit, lowest = getattr(settings.quotas, name), int(name == "requests_per_second")
        if limit is not None and limit < lowest:
            raise invalid(f"quotas.{name}", f"must be at least {lowest}")
    if unknown := set(settings.reset) - {"monthly_budget", "location", *Quotas.__struct_fields__}:
        raise invalid("reset", f"{min(unknown)[:80]!r} is not monthly_budget, location or a quota")


def resource_id(name: str, collection: str = "projects", field: str = "name") -> str:
    """Return the ID in the name of a project or an account. Raises INVALID_FIELD."""
    prefix, _, id_ = name.partition("/")
    if prefix != collection:
        raise invalid(field, f"{name[:120]!r} is not {collection}/ID")
    if not PROJECT_ID.fullmatch(id_):
        raise invalid_id(field, id_)
    return id_


def invalid_id(field: str, text: str) -> IntertieError:
    """Return the error for a text that cannot be the ID of a project or an account."""
    remedy = "Use 2 to 63 lowercase letters, digits or hyphens, starting with a letter."
    return invalid(field, f"{text[:80]!r} is not a valid ID", remedy=remedy)
