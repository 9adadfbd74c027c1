"""ProjectService: read and change the scheduling settings of projects."""

from federation.domain.events import SetProject
from federation.server.task.lists import page_size
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import project_service_pb2 as pb
from intertie.api.federation.v1 import task_spec_pb2
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceServicer
from intertie.errors import invalid
from intertie.model.names import PROJECT as PROJECT_ID
from intertie.model.project import MAX_WEIGHT, Project
from intertie.model.spec import Priority
from intertie.ports import Clock
from intertie.runtime.commit_loop import CommitLoop
from intertie.transport.call import Context, caller
from intertie.wire.projects import PROJECT
from intertie.wire.tokens import Tokens

_PRIORITIES = {task_spec_pb2.Priority.Value(f"PRIORITY_{p.name}"): p for p in Priority}


class ProjectServicer(ProjectServiceServicer):
    """Implements ProjectService. The authorization layer limits a user to their own project."""

    def __init__(
        self, commit_loop: CommitLoop, tasks: TaskReader, tokens: Tokens, clock: Clock
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._tokens = tokens
        self._clock = clock

    async def GetProject(self, request: pb.GetProjectRequest, context: Context) -> pb.Project:
        id_, projects = _project_id(request.name), self._tasks.core.projects
        if not projects.exists(id_) and id_ != caller().project:
            raise projects.not_found(id_)
        return self._read(id_)

    async def ListProjects(
        self, request: pb.ListProjectsRequest, context: Context
    ) -> pb.ListProjectsResponse:
        own, size = caller().project, page_size(request.page_size, 100)
        ids = [own] if own else self._tasks.core.projects.names
        page, token = self._tokens.paginate("projects", (), request.page_token, ids, size)
        return pb.ListProjectsResponse(projects=map(self._read, page), next_page_token=token)

    async def CreateProject(self, request: pb.CreateProjectRequest, context: Context) -> pb.Project:
        return await self._set(request, create=True)

    async def UpdateProject(self, request: pb.UpdateProjectRequest, context: Context) -> pb.Project:
        return await self._set(request, create=False)

    def _read(self, id_: str) -> pb.Project:
        projects = self._tasks.core.projects
        return PROJECT.to_pb(projects.with_usage(projects.get(id_), self._clock.now().utc_ms))

    async def _set(
        self, request: pb.CreateProjectRequest | pb.UpdateProjectRequest, *, create: bool
    ) -> pb.Project:
        id_ = _project_id(request.name)
        if not 0 <= request.weight <= MAX_WEIGHT:
            raise invalid("weight", f"must be between 1 and {MAX_WEIGHT}")
        if request.max_priority and request.max_priority not in _PRIORITIES:
            raise invalid("max_priority", f"must be one of {', '.join(Priority)}")
        project = await self._commit_loop.call(
            lambda correlation_id: SetProject(
                correlation_id=correlation_id,
                id=id_,
                create=create,
                weight=request.weight,
                max_priority=_PRIORITIES.get(request.max_priority),
            )
        )
        assert isinstance(project, Project), "expected a Project"
        return PROJECT.to_pb(project)


def _project_id(name: str) -> str:
    collection, _, id_ = name.partition("/")
    if collection != "projects" or not PROJECT_ID.fullmatch(id_):
        raise invalid(
            "name",
            f"{name[:120]!r} is not projects/ID",
            remedy="Use 2 to 63 lowercase letters, digits or hyphens, starting with a letter.",
        )
    return id_
