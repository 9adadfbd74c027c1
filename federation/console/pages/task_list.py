"""The list of tasks. The API filters, groups and pages it, as the URL asks."""

from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlencode

from starlette.responses import Response

from federation.console.pages.labels import check_label_key
from federation.console.pages.project_choice import choose_project
from federation.console.pages.services import service_states
from federation.console.pages.task_columns import ListedUsage
from intertie.errors import IntertieError, invalid
from intertie.model.names import LABEL_KEY, PIPELINE_LABEL
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.calls.names import quoted
from intertie.sdk.client import Client
from serverlib.console.visit import Visit, filter_problem

MAX_GROUPS = 100
MAX_SORTED_PAGES = 10
_FIELDS = {
    "exact_name": "display_name",
    "user": "user",
    "state": "state",
    "name": "display_name",
    "region": "any_region",
    "array": "group",
}
"""The field of ListTasks for each parameter of the URL."""
_GROUP_FIELDS = _FIELDS | {"region": "region"}
_URGENCY = ("FAILED", "HELD", "UNKNOWN", "RUNNING")


@dataclass(frozen=True, slots=True)
class Pipeline:
    """The steps of a pipeline, upstream first. `id` is the value of their label."""

    id: str
    steps: Sequence[Task]

    @property
    def state(self) -> TaskState:
        """The state that needs attention most. It is SUCCEEDED only if all steps succeeded."""
        states = [step.state for step in self.steps]
        urgent = [TaskState(state) for state in _URGENCY if state in states]
        unfinished = [step.state for step in self.steps if not step.is_final]
        others = [state for state in states if state is not TaskState.SUCCEEDED]
        return (urgent or unfinished or others or states)[0]


async def list_tasks(visit: Visit) -> Response:
    """Show a page of tasks, or of their counts. An administrator can choose the project."""
    project, projects = await choose_project(visit)
    client, by = Client(visit.connection, project=project), visit.query("group_by")
    rows: Sequence[Task | Pipeline] = ()
    counts: dict[str, int] = {}
    next_page, problem = "", None
    usage = ListedUsage(visit.connection.clock.now().utc_ms)
    try:
        if project and by:
            field = f"labels.{by[6:]}" if by.startswith("label:") else _GROUP_FIELDS.get(by, by)
            page = visit.query("page")
            counts, next_page = await client.count_task_page(field, _filter(visit), page)
        elif project and visit.query("sort"):
            tasks, next_page = await _read_pages(client, _filter(visit), visit.query("page"))
            await usage.read_costs(visit, tasks)
            rows = usage.sort(tasks, visit.query("sort"))
        elif project:
            rows, next_page = await _read_rows(client, _filter(visit), visit.query("page"))
            await usage.read_costs(visit, _tasks_in(rows))
    except IntertieError as exc:
        problem = filter_problem(exc)
    largest = sorted(counts, key=lambda value: (-counts[value], value))[:MAX_GROUPS]
    return visit.render(
        "tasks/list.html",
        project=project,
        projects=projects,
        rows=rows,
        usage_of=usage,
        service_states=await service_states(client, _tasks_in(rows)),
        counts=counts,
        groups={value: _group_url(visit, value) for value in largest},
        label_keys=_label_keys(visit, rows),
        next_page=next_page,
        problem=problem,
        states=list(TaskState),
        is_filtered=any(map(visit.query, (*_FIELDS, "label"))),
    )


def _filter(visit: Visit) -> str:
    given = {name: visit.query(name) for name in _FIELDS if visit.query(name)}
    if "name" in given:
        given["name"] = given["name"].rstrip("*") + "*"
    wanted = [(_FIELDS[name], value) for name, value in given.items()]
    for label in filter(str.strip, visit.request.query_params.getlist("label")):
        key, equals, value = map(str.strip, label.partition("="))
        if not equals:
            raise invalid("label", "must have the form KEY=VALUE")
        check_label_key(key)
        wanted.append((f"labels.{key}", value))
    return " AND ".join(f"{field} = {quoted(value)}" for field, value in wanted)


async def _read_rows(client: Client, filter_: str, page: str) -> tuple[list[Task | Pipeline], str]:
    """Return a page and the next token. Without a filter, each pipeline becomes one row."""
    tasks, next_page = await client.list_task_page(filter_, page)
    if filter_ or not tasks:
        return list(tasks), next_page
    steps: dict[str, list[Task]] = {}
    for task in tasks:
        steps.setdefault(_pipeline_of(task), []).append(task)
    # A pipeline at either end of the page may have more steps on the neighboring page.
    ends = [tasks[0]] if page else []
    if next_page:
        ends.append(tasks[-1])
    for id_ in set(map(_pipeline_of, ends)) - {""}:
        found, _ = await client.list_task_page(f"labels.{PIPELINE_LABEL} = {quoted(id_)}")
        steps[id_] = found or steps[id_]
    rows: list[Task | Pipeline] = []
    for task in tasks:
        if not (id_ := _pipeline_of(task)):
            rows.append(task)
        elif id_ in steps:
            rows.append(Pipeline(id_, steps.pop(id_)[::-1]))
    return rows, next_page


async def _read_pages(client: Client, filter_: str, page: str) -> tuple[list[Task], str]:
    """Return the tasks to sort, and the next token. The store orders tasks only by age."""
    tasks: list[Task] = []
    for _ in range(MAX_SORTED_PAGES):
        found, page = await client.list_task_page(filter_, page)
        tasks += found
        if not page:
            break
    return tasks, page


def _tasks_in(rows: Sequence[Task | Pipeline]) -> list[Task]:
    return [task for row in rows for task in (row.steps if isinstance(row, Pipeline) else [row])]


def _pipeline_of(task: Task) -> str:
    return task.spec.labels.get(PIPELINE_LABEL, "") if task.spec else ""


def _label_keys(visit: Visit, rows: Sequence[Task | Pipeline]) -> list[str]:
    """Return the labels to offer for grouping: those on this page, and the current one."""
    keys = {key for task in _tasks_in(rows) if task.spec for key in task.spec.labels}
    current = (visit.query("group_by").partition(":")[2], visit.query("label").partition("=")[0])
    return sorted(filter(LABEL_KEY.fullmatch, keys.union(map(str.strip, current))))


def _group_url(visit: Visit, value: str) -> str:
    """Return the URL of a group's tasks, or "" if no filter selects them."""
    name, _, key = visit.query("group_by").partition(":")
    if value != value.strip() or not (key or (value and name in _FIELDS)):
        return ""
    name = "exact_name" if name == "name" else name
    given = visit.request.query_params.multi_items()
    kept = [(each, text) for each, text in given if text and each not in ("group_by", "page")]
    return "/tasks?" + urlencode([*kept, (name, f"{key}={value}" if key else value)])
