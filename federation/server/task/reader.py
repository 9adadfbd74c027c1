"""Read tasks: live ones from the committed in-memory view, finished ones from the store."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from functools import partial
from heapq import nlargest

from federation.domain.core import FederationCore
from federation.domain.routing.decisions import DECISION
from federation.domain.rows import DONE, INDEX, LIVE, SPEC
from federation.domain.task_state.descendants import is_visible
from federation.domain.task_state.index import index_scope
from federation.domain.task_state.lifecycle import spec_of
from federation.server.catalog_reader import decode_task, with_entries
from federation.server.task.abridged import abridged
from federation.server.task.filters import shared_spec_term
from intertie.api.federation.v1 import task_pb2
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import FieldViolation, IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.arrays import array_id_of, uncreated_member
from intertie.model.decision import Decision
from intertie.model.dependencies import input_tasks, own_spec
from intertie.model.names import PROJECT, TaskName, order_of_id, shard_of_id
from intertie.model.spec import TaskSpec
from intertie.model.states import TASK_FINAL, TaskState
from intertie.model.tags import suggestion
from intertie.model.task import Run, Task
from intertie.rules.residency.trust import TRUST_REMEDY
from intertie.wire.tasks import task_to_pb
from serverlib.model.copies import COPY_CONSUMERS
from serverlib.model.store import Row
from serverlib.rpc.call import calling_run
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error

_SCAN_PAGE = 500
_INDEXED = ("state", "region", "display_name", "labels")
"""The fields of finished tasks that have stored index rows."""
MAX_SORTED = 1_000
"""So many live candidates are always sorted in memory."""

decode_spec = decoder(TaskSpec)
decode_decision = decoder(Decision)


class TaskReader:
    """Read-only access to tasks. A task of another project is reported as not found.

    So is a task that does not descend from the run that makes the current call.
    """

    def __init__(self, commit_loop: CommitLoop, clock: Clock) -> None:
        self._commit_loop = commit_loop
        self._clock = clock

    @property
    def core(self) -> FederationCore:
        """The core, for read-only queries. Raises STORE_UNAVAILABLE while it is not loaded."""
        core = self._commit_loop.runtime.core
        if core is None:
            raise commit_unconfirmed_error()
        assert isinstance(core, FederationCore), "expected a FederationCore"
        return core

    async def get(self, name: TaskName) -> Task:
        """Return the committed state of a task. Raises NOT_FOUND."""
        name.check_unqualified()
        task = await self._stored(name.id)
        if task is None and (array := await self._stored(array_id_of(name.id))) is not None:
            # The member may have been created between the reads.
            task = uncreated_member(array, name.id) or await self._stored(name.id)
        if task is None or task.project != name.project or not is_visible(task, calling_run()):
            raise not_found(name)
        return task

    async def _stored(self, id_: str) -> Task | None:
        task, shard = self._live(id_), shard_of_id(id_)
        if task is None and shard in self._commit_loop.heads:
            body = await self._commit_loop.store.get(shard, DONE, id_)
            if body is None:
                return self._live(id_)  # It may have been retried between the two reads.
            ended = self._with_spec(decode_task(body))
            (task,) = await with_entries(self._commit_loop.store, [ended])
        return task

    async def failed(self, scope: str, after: str = "") -> AsyncIterator[Task]:
        """Yield the FAILED tasks of a scope (see `scope_of`) above a sort key, oldest first."""
        store = self._commit_loop.store
        while rows := await store.list_rows(DONE, scope, after=after, limit=_SCAN_PAGE):
            after = rows[-1].ord
            # The search is much faster than decoding every row.
            tasks = (decode_task(row.body) for row in rows if b"FAILED" in row.body)
            failed = [task for task in tasks if task.state is TaskState.FAILED]
            for task in await with_entries(store, failed):
                yield self._with_spec(task)

    async def get_for(self, name: TaskName, caller: Identity, consumer: str = "") -> Task:
        """Return a task whose data the caller wants to read. Raises NOT_FOUND.

        A region may read a task that it runs, or a task that one of its tasks (`consumer`) takes
        as input. It may also read a task while it is asked to copy that task's data.
        """
        task = await self.get(name)
        if caller.role is not Role.SCHEDULER:
            return task
        if self.core.router.refusal(task.project, caller.region or ""):
            raise not_found(name)
        if consumer in COPY_CONSUMERS:
            if not self.copy_source(name, caller, consumer):
                raise not_found(name)
            return task
        running = await self.get(TaskName.parse(consumer, "consumer")) if consumer else task
        is_preparing = self.core.preparations.is_active(running.id, caller.region or "")
        is_staging = is_preparing or caller.region == running.region
        if running.is_final or not is_staging or not _reads(running, task):
            raise not_found(name)
        return task

    def check_trusted(self, project: str, region: str) -> None:
        """Raise RESIDENCY_VIOLATION unless a region may receive data of a project."""
        if refusal := self.core.router.refusal(project, region[:80]):
            message = f"No data may be sent there: {refusal}."
            raise error(Reason.RESIDENCY_VIOLATION, message, remedy=TRUST_REMEDY)

    def copy_source(
        self, name: TaskName | str, caller: Identity, consumer: str, run: int = 0
    ) -> str:
        """Return the region from which the caller was asked to copy data of `name`, or ""."""
        if caller.role is not Role.SCHEDULER or consumer not in COPY_CONSUMERS:
            return ""
        return self.core.copies.transfers.source_for(caller.region or "", str(name), consumer, run)

    def request_rate(self, default: int, project: str) -> int:
        """Return the calls per second of a project, or `default` while the core is not loaded."""
        is_loaded = self._commit_loop.is_loaded
        return (is_loaded and self.core.projects.quotas(project).requests_per_second) or default

    def check_project(self, project: str, caller: Identity, what: str = "project") -> None:
        """Raise NOT_FOUND unless a project, or a payer, is the caller's own or has a record."""
        known = self.core.accounts if what == "payer" else self.core.projects
        if project != caller.project and not known.exists(project):
            hint = suggestion(project, tuple(self.core.projects.names))
            problem = f"unknown {what} {project!r}{hint}."
            raise error(
                Reason.NOT_FOUND,
                f"{what}: {problem}",
                fields=[FieldViolation(what, problem)],
                remedy="Check the name. A project is known once it has submitted a task.",
                metadata={"resource": f"projects/{project}"},
            )

    async def decision(self, task: Task, run: int) -> Decision:
        """Return the routing decision that created a run. Raises NOT_FOUND."""
        key = next((r.decision for r in task.runs if r.n == run), "")
        body = None
        if key:
            body = await self._commit_loop.store.get(
                shard_of_id(key.partition("/")[0]), DECISION, key
            )
        if body is None:
            raise error(
                Reason.NOT_FOUND,
                f"No routing decision is stored for run {run} of {task.name}.",
                remedy="Decisions are kept for 7 days; see the runs (intertie task runs).",
                metadata={"resource": str(task.name)},
            )
        return decode_decision(body)

    def to_pb(self, task: Task, *, with_spec: bool = True) -> task_pb2.Task:
        """Return the task for a response: with its current wait reason, and small enough."""
        core = self._commit_loop.runtime.core
        if not task.is_final and isinstance(core, FederationCore):
            task = changed(task, wait=core.explainer.wait_of(task, self._clock.now()))
        if task.items or isinstance(core, FederationCore):
            task = self.core.copies.view.describe(task)
        return task_to_pb(abridged(task if with_spec else changed(task, spec=None)))

    def readable(self, task: Task, run: Run) -> Run:
        """Return a run whose `stored_at` is the region to read its results from now."""
        return self.core.copies.view.readable_run(task, run) if task.items else run

    async def page(self, scope: str, before: str, limit: int) -> Sequence[tuple[str, Task]]:
        """Return a page of a scope's live and finished tasks with their sort keys, newest first."""
        store = self._commit_loop.store
        found: dict[str, Row] = {}
        for kind in (LIVE, DONE):  # In this order, a task that ends meanwhile is not missed.
            rows = await store.list_rows(kind, scope, before=before, limit=limit, descending=True)
            found.update((row.ord, row) for row in rows)
        newest = sorted(found.values(), key=lambda row: row.ord, reverse=True)[:limit]
        tasks = await with_entries(store, [self._read(row) for row in newest])
        return [(row.ord, task) for row, task in zip(newest, tasks, strict=True)]

    async def candidates(
        self, project: str, allowed: Mapping[str, set[str]], before: str, limit: int, max_reads: int
    ) -> tuple[Sequence[tuple[str, Task | None]], bool]:
        """Like `page`, but use the indexes to skip most tasks that lack the `allowed` values.

        Returns:
            Up to `limit` sort keys, and whether more may follow. Each key has a task that the
            caller must still check, or None. At most `max_reads` tasks are read one by one.
        """
        live = await self._live_candidates(project, allowed, before, limit)  # First, as in `page`.
        ended = await self._ended_candidates(project, allowed, before, limit)
        found: dict[str, Task | None] = {}
        ids: dict[str, str] = {}
        decoded: dict[str, Task] = {}
        orders = sorted(live.keys() | ended.keys(), reverse=True)[:limit]
        for order in orders:
            if len(ids) == max_reads:
                break
            row = ended.get(order)
            found[order] = None
            if row is not None and row.kind == DONE:
                decoded[order] = self._read(row)
            elif order in live:
                found[order] = self._live(live[order])
                if found[order] is None:  # It has ended meanwhile.
                    ids[order] = live[order]
            elif row is not None:
                ids[order] = row.key.partition("/")[0]
        complete = await with_entries(self._commit_loop.store, list(decoded.values()))
        found.update(zip(decoded, complete, strict=True))
        found.update(zip(ids, await asyncio.gather(*map(self._stored, ids.values())), strict=True))
        return list(found.items()), len(orders) == limit or len(found) < len(orders)

    async def _live_candidates(
        self, project: str, allowed: Mapping[str, set[str]], before: str, limit: int
    ) -> Mapping[str, str]:
        """Return the IDs of the newest live tasks that may have the values, by sort key."""
        view = self._commit_loop.runtime.view
        by_field = [
            [view.keys_with(LIVE, index_scope(project, field, value)) for value in values]
            for field, values in allowed.items()
        ]
        by_field.sort(key=lambda sets: sum(map(len, sets)))
        if not by_field or sum(map(len, by_field[0])) > max(MAX_SORTED, view.count(LIVE) // 2):
            # Most tasks are candidates, and the store has them in order.
            rows = await self._commit_loop.store.list_rows(
                LIVE, project, before=before, limit=limit, descending=True
            )
            return {row.ord: row.key for row in rows}
        ids = set[str]().union(*by_field[0])
        for sets in by_field[1:]:
            ids = set[str]().union(*(ids & each for each in sets))
        ids |= view.keys_with(LIVE, shared_spec_term(project))
        older = (id_ for id_ in ids if not before or order_of_id(id_) < before)
        return {order_of_id(id_): id_ for id_ in nlargest(limit, older, key=order_of_id)}

    async def _ended_candidates(
        self, project: str, allowed: Mapping[str, set[str]], before: str, limit: int
    ) -> Mapping[str, Row | None]:
        """Return rows for the newest finished tasks by sort key, or None where one cannot match."""
        list_rows = partial(
            self._commit_loop.store.list_rows, before=before, limit=limit, descending=True
        )
        indexed = {f: values for f, values in allowed.items() if f.partition(".")[0] in _INDEXED}
        states = indexed.pop("state", set(TASK_FINAL)) & TASK_FINAL
        if states != TASK_FINAL:
            indexed["state"] = states
        if not all(indexed.values()):
            return {}
        if not indexed:
            return {row.ord: row for row in await list_rows(DONE, project)}
        pages: list[dict[str, Row | None]] = []
        for field, values in indexed.items():
            scopes = [index_scope(project, field, value) for value in values]
            rows = [row for scope in scopes for row in await list_rows(INDEX, scope)]
            pages.append({row.ord: row for row in nlargest(limit, rows, key=lambda row: row.ord)})
        # The page that reaches furthest back belongs to the most selective field.
        best = min(pages, key=lambda page: (len(page), min(page, default="")))
        for page in pages:
            oldest = min(page) if len(page) == limit else ""
            best = {o: row if o in page or o < oldest else None for o, row in best.items()}
        return best

    async def specs(self, project: str) -> AsyncGenerator[tuple[Task, TaskSpec]]:
        """Yield all live and finished tasks and arrays of a project, each with its spec."""
        before = ""
        while page := await self.page(project, before, 500):
            before = page[-1][0]
            for _, task in page:
                assert task.spec is not None, "a page has the specs"
                yield task, task.spec

    async def by_payload(self, project: str, digests: set[str]) -> dict[str, Task]:
        """Return one task or array of a project for each of these payloads that has any."""
        found: dict[str, Task] = {}
        for task in self._commit_loop.runtime.view.values(LIVE):  # First, as in `page`.
            if isinstance(task, Task) and task.project == project and not task.group:
                payload = spec_of(self._with_spec(task)).payload
                if payload is not None and payload.sha256 in digests:
                    found.setdefault(payload.sha256, task)
        for digest in digests - found.keys():
            scope = index_scope(project, "payload", digest)
            for row in await self._commit_loop.store.list_rows(INDEX, scope, limit=1):
                if ended := await self._stored(row.key.partition("/")[0]):
                    found[digest] = ended
        return found

    def _read(self, row: Row) -> Task:
        live = self._live(row.key) if row.kind == LIVE else None
        return live if live is not None else self._with_spec(decode_task(row.body))

    def _live(self, id_: str) -> Task | None:
        task = self._commit_loop.runtime.view.get(LIVE, id_)
        if task is None:
            return None
        assert isinstance(task, Task), "expected a Task"
        return self._with_spec(task)

    def _with_spec(self, task: Task) -> Task:
        """Fill in the spec, which the tasks of an array share."""
        if task.spec is not None:
            return task
        spec = self._commit_loop.runtime.view.get(SPEC, task.spec_ref)
        if not isinstance(spec, TaskSpec):
            message = f"{task.name} was deleted while it was read."
            raise error(Reason.STORE_UNAVAILABLE, message, remedy="Try again.")
        return changed(task, spec=spec)


def _reads(consumer: Task, source: Task) -> bool:
    """Return whether a task needs the data of `source` to run."""
    origin = consumer.resumed_from
    if consumer.id == source.id or (origin is not None and origin.task == str(source.name)):
        return True
    producers = set(input_tasks(own_spec(consumer)) if consumer.spec is not None else ())
    return consumer.project == source.project and not producers.isdisjoint(
        (source.id, source.group)
    )


def parse_project(parent: str) -> str:
    """Return the project in `projects/{project}`. Raises INVALID_FIELD."""
    collection, _, project = parent.partition("/")
    if collection != "projects" or not PROJECT.fullmatch(project):
        raise invalid("parent", f"{parent[:120]!r} is not projects/PROJECT")
    return project


def not_found(name: object) -> IntertieError:
    """Return the NOT_FOUND error for a task or a run."""
    return error(
        Reason.NOT_FOUND,
        f"There is no {name}.",
        remedy="List the tasks (intertie task list).",
        metadata={"resource": str(name)},
    )
