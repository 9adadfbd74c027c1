"""Prepare tasks that depend on others: order them, look up names, and inherit residency."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import count

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import indexes_of, is_array, member_id
from intertie.model.dependencies import (
    COUNTERPART,
    check_can_succeed,
    references,
    satisfies,
    split_task_uri,
    upstreams_of,
    with_upstreams,
)
from intertie.model.inputs import items_of
from intertie.model.links import link_references, target_error, targets_of
from intertie.model.names import TASK_ID
from intertie.model.outputs import OutputPatterns
from intertie.model.requires import LINKS, OWN_LOOPBACK, PRIVATE_GANG
from intertie.model.schedules import is_repeated
from intertie.model.spec import DataItem, RunIf, TaskSpec
from intertie.model.states import TaskState
from intertie.model.tags import suggestion
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.model.validate.counterparts import check_counterparts
from intertie.model.validate.limits import MAX_PIPELINE_STEPS
from intertie.model.validate.links import check_links
from intertie.model.validate.requests import requirements
from intertie.model.validate.violations import Violations
from intertie.rules.residency import EMPTY_POLICY, Policy
from intertie.rules.residency.inheritance import inherit_residency
from intertie.rules.residency.links import shared_residency
from intertie.sdk.calls.names import TaskSource, find_task, split_member
from intertie.sdk.calls.upstream_outputs import check_outputs, log_mixed_results

_log = logging.getLogger("intertie.files")


async def link(
    client: TaskSource,
    specs: Sequence[TaskSpec],
    get_policy: Callable[[], Awaitable[Policy]],
    *,
    must_be_viable: bool,
    check_paths: bool = True,
) -> list[TaskSpec]:
    """Return the specs with upstream tasks first, and with the residency that they inherit.

    References to other specs of `specs` keep their names. All others become task IDs.

    Args:
        client: Looks up tasks.
        specs: The tasks of a pipeline, or one task.
        get_policy: Returns the residency policy. It is called only if it is needed.
        must_be_viable: Whether to reject an upstream task that has failed or lacks an input.
        check_paths: Whether to match `task:` inputs against the `outputs` of their producers.
    """
    linked: dict[str, TaskSpec] = {}
    existing: dict[str, Task] = {}
    for spec in _in_order(specs):
        if spec.resume_from:
            spec = await _with_source(client, spec, [s.name for s in specs if s is not spec])
        upstream: dict[str, TaskSpec] = {}
        ids: dict[str, str] = {}
        for field, text in references(spec):
            if text in upstream:
                continue
            field = f"{spec.name}: {field}" if len(specs) > 1 else field
            name, index = split_member(text)
            if name in linked:
                _check_step(field, linked[name], index)
                upstream[text] = linked[name]
            else:
                task = await _find_upstream(client, field, text, [s.name for s in specs])
                assert task.spec is not None, "GetTask returns the spec"
                if must_be_viable:
                    await _check_viable(client, field, text, task, spec)
                upstream[text], ids[text] = task.spec, task.id
                existing[name] = task
            is_member = index is not None or (name not in linked and bool(existing[name].group))
            # A schedule never ends, so its name alone can only mean each of its runs.
            if text.endswith(COUNTERPART) or (is_repeated(upstream[text]) and not is_member):
                spec = _following(field, spec, upstream[text])
                ids[text] = ids.get(text, name) + COUNTERPART
        if check_paths:
            _check_paths(spec, upstream)
        has_bounds = any(s.residency.within or s.residency.not_within for s in upstream.values())
        policy = await get_policy() if has_bounds else EMPTY_POLICY
        linked[spec.name] = _renamed(inherit_residency(spec, upstream, policy), ids)
        await asyncio.sleep(0)  # The console runs this on a server's event loop.
    await log_mixed_results(client, existing)
    # Sources come first, so that their bounds pass along a chain.
    sources = [name for name in reversed(linked) if linked[name].connect]
    while sources:
        for name in sources:
            await _connect(client, name, linked, get_policy, must_be_viable=must_be_viable)
        narrowed = await _inherit_again(linked, get_policy)
        if narrowed.isdisjoint(sources):
            _check_start_order(linked)
            break
    return list(linked.values())


def _check_step(field: str, step: TaskSpec, index: int | None) -> None:
    if index is not None and index not in indexes_of(step):
        raise invalid(field, f"{step.name} has no member {index}")
    check_can_succeed(field, step)


async def _with_source(client: TaskSource, spec: TaskSpec, steps: Sequence[str]) -> TaskSpec:
    """Replace a name or ID in `resume_from` with the task's full name."""
    text, at, selector = spec.resume_from.partition("@")
    if split_member(text)[0] in steps:
        problem = f"{text} is submitted with {spec.name}, so it has no checkpoint yet"
        remedy = f"Read its outputs with task:{text}, or pass the ID of an earlier task."
        raise invalid("resume_from", problem, remedy=remedy)
    task = await _find_upstream(client, "resume_from", text, (), any_user=False)
    if task.is_stranded and task.wait is not None and text != str(task.name):
        _log.warning("%s may still be running. It %s.", text, task.wait.next)
    return changed(spec, resume_from=f"{task.name}{at}{selector}")


async def _inherit_again(
    specs: dict[str, TaskSpec], get_policy: Callable[[], Awaitable[Policy]]
) -> set[str]:
    """Pass the bounds that links gave a target to the readers of its outputs, and name those."""
    if not any(s.residency.within or s.residency.not_within for s in specs.values()):
        return set()
    policy = await get_policy()
    narrowed = set()
    for name, spec in specs.items():
        names = {text: split_member(text)[0] for text in upstreams_of(spec)}
        producers = {text: specs[other] for text, other in names.items() if other in specs}
        specs[name] = inherit_residency(spec, producers, policy)
        if specs[name] != spec:
            narrowed.add(name)
        await asyncio.sleep(0)
    return narrowed


def _check_start_order(specs: Mapping[str, TaskSpec]) -> None:
    """Reject a task that, through other tasks, waits for the end of one of its targets."""
    ended_before: dict[str, set[str]] = {}
    for name, spec in specs.items():
        indirect = (ended_before.get(split_member(text)[0], ()) for text in _named_tasks(spec))
        ended = ended_before[name] = set(upstreams_of(spec)).union(*indirect)
        for field, text in link_references(spec):
            if text in ended or split_member(text)[0] in ended:
                problem = f"{text} must be running, but {name} can start only after its end"
                remedy = f"Remove the link, or the dependency on {text}."
                raise invalid(f"{name}: {field}", problem, remedy=remedy)


async def _connect(
    client: TaskSource,
    source: str,
    specs: dict[str, TaskSpec],
    get_policy: Callable[[], Awaitable[Policy]],
    *,
    must_be_viable: bool,
) -> None:
    """Look up the targets of one of `specs`, and restrict those that are submitted with it."""
    spec = specs[source]
    violations = Violations()
    check_links(spec, violations)  # The server would see them only after the target has started.
    violations.raise_if_any()
    has_bounds = spec.residency.within or spec.residency.not_within
    policy = await get_policy() if has_bounds else EMPTY_POLICY
    ids = {}
    for field, text in link_references(spec):
        field = f"{source}: {field}" if len(specs) > 1 else field
        name, index = split_member(text)
        if name == source or name not in specs:
            task = await _find_upstream(client, field, text, list(specs), any_user=False)
            if must_be_viable and task.is_final:
                message = f"{field}: {text} has ended: it is {task.state}."
                raise error(Reason.WRONG_STATE, message, remedy="Submit or retry it first.")
            ids[text] = task.id
            continue
        target = specs[name]
        if index is not None and index not in indexes_of(target):
            raise invalid(field, f"{name} has no member {index}")
        if problem := target_error(field, target, is_member=index is not None):
            raise problem
        # A target is routed before its sources exist, so it must know what they need.
        needs = (LINKS,) if target.run.network == "none" else (LINKS, OWN_LOOPBACK)
        specs[name] = changed(
            target,
            residency=shared_residency(field, spec, target, policy),
            requires=tuple(dict.fromkeys((*target.requires, *needs))),
        )
    specs[source] = _renamed(spec, ids)


def with_ids(spec: TaskSpec, created: Mapping[str, Task]) -> TaskSpec:
    """Replace references to the tasks of the same pipeline, given by name, with their IDs."""
    ids = {}
    for text in _named_tasks(spec):
        name, index = split_member(text)
        if name in created and text.endswith(COUNTERPART):
            ids[text] = created[name].id + COUNTERPART
        elif name in created:
            ids[text] = created[name].id if index is None else member_id(created[name].id, index)
    return _renamed(spec, ids)


def steps_from(specs: Sequence[TaskSpec], step: str) -> list[TaskSpec]:
    """Return a step of a pipeline, the steps that need it, and the targets of their links.

    When these are submitted, the names of the other steps mean existing tasks.

    Raises:
        IntertieError: INVALID_FIELD if there is no such step, or the pipeline has a cycle.
    """
    ordered = _in_order(specs)
    if step not in (names := [spec.name for spec in ordered]):
        remedy = f"Its steps are {abbreviated(names)}."
        raise invalid("--from", f"the pipeline has no step {step[:80]!r}", remedy=remedy)
    chosen = {step}
    for spec in ordered:
        if any(split_member(text)[0] in chosen for text in _named_tasks(spec)):
            chosen.add(spec.name)
    for spec in reversed(ordered):
        if spec.name in chosen:
            chosen.update(split_member(text)[0] for text in targets_of(spec))
    return [spec for spec in ordered if spec.name in chosen]


def standalone(spec: TaskSpec, *, keep: str = "") -> TaskSpec:
    """Remove the dependencies of a linked spec, to validate or plan it before they exist.

    The inputs from the task with the ID `keep` stay.
    """

    def kept(items: Sequence[DataItem]) -> tuple[DataItem, ...]:
        return tuple(item for item in items if split_task_uri(item.uri)[0] in ("", keep))

    if spec.connect:
        of_links = (
            {LINKS, OWN_LOOPBACK} if spec.run.variants else {LINKS, OWN_LOOPBACK, PRIVATE_GANG}
        )
        needs = of_links.intersection(requirements(spec)).difference(spec.requires)
        spec = changed(spec, requires=(*spec.requires, *sorted(needs)))
    return changed(
        spec,
        depends_on=(),
        connect=tuple(each for each in spec.connect if TASK_ID.fullmatch(each.task)),
        run_if=RunIf.SUCCESS,
        allow_failed_members=False,
        data=kept(spec.data),
        model_weights=kept(spec.model_weights),
    )


def _named_tasks(spec: TaskSpec) -> tuple[str, ...]:
    return (*upstreams_of(spec), *targets_of(spec))


def _in_order(specs: Sequence[TaskSpec]) -> list[TaskSpec]:
    """Sort a pipeline topologically. A single task may name an older task with its own name."""
    if len(specs) == 1:
        return list(specs)
    if len(specs) > MAX_PIPELINE_STEPS:
        raise error(
            Reason.TOO_LARGE,
            f"The pipeline has {len(specs)} tasks; the limit is {MAX_PIPELINE_STEPS}.",
            remedy="Use `array` or `matrix` for tasks that differ only in their parameters.",
        )
    by_name: dict[str, TaskSpec] = {}
    for number, spec in zip(count(1), specs):
        if not spec.name or spec.name in by_name:
            problem = f"repeats the name {spec.name!r}" if spec.name else "has no name"
            remedy = "Give each task of a pipeline its own name."
            raise invalid("name", f"task {number} of the pipeline {problem}", remedy=remedy)
        by_name[spec.name] = spec
    sorter = TopologicalSorter[str](dict.fromkeys(by_name, ()))
    for name, spec in by_name.items():
        upstream = (split_member(text)[0] for text in _named_tasks(spec))
        sorter.add(name, *(other for other in upstream if other in by_name))
    try:
        return [by_name[name] for name in sorter.static_order()]
    except CycleError as exc:
        problem = f"dependency cycle: {' needs '.join(reversed(exc.args[1]))}"
        if any(by_name[name].connect for name in exc.args[1]):
            remedy = "Remove one link or dependency. A connection carries data in both directions."
            raise invalid("connect", problem, remedy=remedy) from None
        raise invalid("depends_on", problem, remedy="Remove one of these dependencies.") from None


async def _find_upstream(
    client: TaskSource, field: str, text: str, names: Sequence[str], *, any_user: bool = True
) -> Task:
    if text.startswith("projects/") and not text.startswith(f"projects/{client.project}/"):
        remedy = f"Name a task of project {client.project}."
        raise invalid(field, f"{text} belongs to another project", remedy=remedy)
    try:
        name = text.removesuffix(COUNTERPART)
        return await find_task(client, name, any_user=any_user, field=field)
    except IntertieError as exc:
        if exc.reason not in (Reason.NOT_FOUND, Reason.INVALID_FIELD):
            raise
        if text in names:
            problem = f"dependency cycle: {text} needs itself. {exc.message}"
        else:
            problem = exc.message.rstrip(".") + f"{suggestion(text, tuple(names))}."
        raise error(exc.reason, f"{field}: {problem}", remedy=exc.remedy) from None


async def _check_viable(
    client: TaskSource, field: str, text: str, task: Task, spec: TaskSpec
) -> None:
    if text.endswith(COUNTERPART):
        return  # Each member has its own outcome.
    if task.is_workspace and text not in spec.depends_on:
        return  # See `Client.save_workspace_inputs`.
    assert task.spec is not None, "GetTask returns the spec"
    check_can_succeed(field, task.spec)
    if task.is_final and not (satisfies(task, spec) or task.is_unneeded):
        remedy = "Submit it again first."
        if task.state is TaskState.FAILED:
            remedy = f"Retry it first (intertie task retry {task.id}), or submit it again."
        if task.members is not None and task.members.succeeded:
            remedy += " To use the members that succeeded, set allow_failed_members: true."
        raise error(
            Reason.WRONG_STATE,
            f"{field}: the upstream task {task.display_name or task.id} is {task.state}.",
            remedy=remedy,
        )
    if not client.connection.is_in_server:
        await check_outputs(client, spec, text, task)


def _check_paths(spec: TaskSpec, upstream: Mapping[str, TaskSpec]) -> None:
    """Reject an input that the `outputs` of its producer rule out."""
    for field, item in items_of(spec):
        name, path = split_task_uri(item.uri)
        outputs = upstream[name].outputs if name in upstream else ()
        kept = [output.path for output in outputs if not output.uri]
        if outputs and not kept:
            remedy = "Use their s3:// URI, with depends_on."
            raise invalid(f"{field}.uri", f"{name} sends all its outputs to S3", remedy=remedy)
        declared = kept if path and "${" not in path else []
        if all(declared) and not OutputPatterns(declared).selects(path, or_parent=True):
            raise invalid(
                f"{field}.uri",
                f"{name} does not keep {path!r}; its region keeps {abbreviated(declared)}",
                remedy=f"Correct the path, or add it to the outputs of {name}.",
            )


def _renamed(spec: TaskSpec, ids: Mapping[str, str]) -> TaskSpec:
    connect = tuple(changed(each, task=ids.get(each.task, each.task)) for each in spec.connect)
    return changed(with_upstreams(spec, ids), connect=connect)


def _following(field: str, spec: TaskSpec, upstream: TaskSpec) -> TaskSpec:
    """Return a spec whose members wait for those of an array. By default it gets their indexes."""
    if is_array(upstream) and not is_array(spec):
        spec = changed(spec, array=len(indexes_of(upstream)), indexes=upstream.indexes)
    check_counterparts(field, spec, upstream)
    return spec
