"""The methods of `Client` that manage workspaces (docs/tasks/workspaces.md)."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Protocol, cast

import msgspec

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.run_status import format_condition
from intertie.model.dependencies import TASK, input_tasks
from intertie.model.names import TASK_ID
from intertie.model.snapshot_choice import resume_notice
from intertie.model.spec import DataItem, Kind, TaskSpec
from intertie.model.task import Task, WorkspaceChanges, WorkspaceInputs
from intertie.model.validate.workspaces import check_new_inputs
from intertie.model.workspaces import Workspace, WorkspaceState
from intertie.sdk.calls import homes
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.calls.debug import ExecOutput, read_stats
from intertie.sdk.calls.names import TaskSource, find_task, other_user_error
from intertie.sdk.calls.packing import Packed
from intertie.sdk.calls.payloads import PayloadSender, read_spec
from intertie.sdk.calls.pipelines import standalone
from intertie.wire.tasks import WORKSPACE_CHANGES, task_from_pb

_log = logging.getLogger("intertie.files")
_POLL_S = 0.5
_NODE_TIMEOUT_S = 5
_MAX_SERVER_FILE_BYTES = 8192
_SLEEP = "while :; do sleep 3600 || :; done"
# With -I, a file such as ~/random.py cannot shadow a module that JupyterLab needs. The token
# is kept, so that a tab works after a move. After a failure, the user needs a shell for the repair.
_JUPYTER = f"""\
set +e
export JUPYTER_RUNTIME_DIR="$INTERTIE_SCRATCH/jupyter" SHELL="$(command -v bash || echo /bin/sh)"
export JUPYTER_TOKEN_FILE="$HOME/.jupyter/intertie-token"
mkdir -p -m 700 ~/.jupyter "$JUPYTER_RUNTIME_DIR"
python3 -I -c 'import jupyterlab' 2>/dev/null || pip install --no-cache-dir --quiet jupyterlab
[ -s "$JUPYTER_TOKEN_FILE" ] ||
  python3 -I -c 'import os; print(os.urandom(24).hex(), end="")' > "$JUPYTER_TOKEN_FILE"
[ -s "$JUPYTER_TOKEN_FILE" ] && python3 -I -m jupyterlab --no-browser --allow-root \\
  --ip=127.0.0.1 --ServerApp.allow_remote_access=True \\
  --ServerApp.cookie_secret_file="$HOME/.jupyter/cookie-secret" && exit
echo failed > "$JUPYTER_RUNTIME_DIR/jpserver-0.json"
{_SLEEP}
"""
_READ_SERVER_FILE = (
    'until set -- "$INTERTIE_SCRATCH"/jupyter/jpserver-*.json; [ -s "$1" ]; do sleep 1; done; '
    'cat "$1"'
)


class JupyterServer(Value, frozen=True):
    """Where JupyterLab listens inside a workspace, and the token that it requires."""

    port: int
    token: str


class _TaskCalls(TaskSource, Protocol):
    """The methods of `Client` that workspaces build on."""

    async def create_task(self, spec: TaskSpec, *, base: Path | None) -> Task: ...

    async def link_pipeline(self, specs: Sequence[TaskSpec]) -> list[TaskSpec]: ...

    async def validate_task(self, spec: TaskSpec, *, base: Path | None) -> TaskSpec: ...

    async def save_checkpoint(self, name: str, *, on_status: Callable[[str], None]) -> Task: ...

    async def upload(self, packed: Packed) -> int: ...

    async def with_details(self, task: Task, *, payload: bool) -> Task: ...

    async def cancel_task(self, name: str, reason: str) -> Task: ...

    async def delete_tasks(self, names: Sequence[str]) -> list[str]: ...

    def exec(self, name: str, command: Sequence[str]) -> AsyncGenerator[ExecOutput, None]: ...


class WorkspaceCalls(ServiceClient):
    """Manages the project's workspaces by name or task ID. An unknown one raises NOT_FOUND.

    To change or enter the workspace of another user, pass its task ID.
    """

    @property
    def _tasks(self) -> _TaskCalls:
        return cast(_TaskCalls, self)

    async def create_workspace(self, spec: TaskSpec, *, base: Path | None = None) -> Workspace:
        """Create and start a workspace. Its spec needs a name, but no command.

        Raises:
            IntertieError: As `create_task`; ALREADY_EXISTS if the name is taken.
        """
        has_jupyter = spec.workspace is not None and spec.workspace.jupyter
        run = spec.run
        if has_jupyter and run.command:
            remedy = "Move the command to run.setup."
            raise invalid("run.command", "cannot be combined with workspace.jupyter", remedy=remedy)
        if not run.command:
            script = _JUPYTER if has_jupyter else _SLEEP
            run = changed(run, command=(script,), shell=True)  # noqa: S604 - a field of the spec
        spec = changed(spec, kind=Kind.WORKSPACE, run=run)
        (spec,) = await self._tasks.link_pipeline([spec])
        return Workspace(await self._tasks.create_task(spec, base=base))

    async def save_workspace_inputs(
        self, specs: Sequence[TaskSpec], *, base: Path | None = None
    ) -> list[TaskSpec]:
        """Save the workspaces that the specs of `link_pipeline` read or resume from.

        `create_task` and `create_pipeline` call this, and describe the arguments.

        Returns:
            The specs. Each `task:WORKSPACE/PATH` now names an uploaded copy of the path.

        Raises:
            IntertieError: WRONG_STATE if the newest files cannot be saved; NOT_FOUND for a path
                that the home lacks; PERMISSION_DENIED for a colleague's home.
        """
        # With a selector, the user has chosen an earlier save.
        sources = {s.resume_from.rpartition("/")[2] for s in specs if "@" not in s.resume_from}
        for id_ in sorted(filter(TASK_ID.fullmatch, sources.union(*map(input_tasks, specs)))):
            task = await find_task(self._tasks, id_)
            if not task.is_workspace:
                if id_ in sources and (notice := resume_notice(task)):
                    _log.warning("%s", notice)
                continue
            if not any(id_ in input_tasks(spec) for spec in specs):
                await self._save(Workspace(task))
                continue
            if self.connection.is_in_server:
                problem = "the console cannot copy the files of a workspace"
                raise invalid("data", problem, remedy="Use `intertie submit`.")
            homes.check_paths(Workspace(task), specs)
            for spec in specs:  # This asks for consent if a less trusted region wrote the home.
                alone = changed(standalone(spec, keep=id_), resume_from="")
                await self._tasks.validate_task(alone, base=base)
            home = (await self._save(Workspace(task))).task
            specs = await homes.share_inputs(self.connection, home, specs, self._tasks.upload)
        return list(specs)

    async def _save(self, workspace: Workspace) -> Workspace:
        if workspace.state is WorkspaceState.RUNNING:
            _log.warning("saving the home of %s", workspace.name)
            name = str(workspace.task.name)
            workspace = Workspace(await self._tasks.save_checkpoint(name, on_status=_log.warning))
        while workspace.state is WorkspaceState.STOPPING:
            _check_reachable(workspace)
            await asyncio.sleep(_POLL_S)
            workspace = Workspace(await self._tasks.get_task(str(workspace.task.name)))
        homes.check_saved(workspace)
        return workspace

    async def list_workspaces(self) -> list[Workspace]:
        """Return the project's workspaces, ordered by name."""
        tasks = self._tasks.list_tasks("kind = workspace AND finished = false")
        return sorted([Workspace(task) async for task in tasks], key=lambda each: each.name)

    async def get_workspace(self, name: str) -> Workspace:
        """Return a workspace. Its `task` works with all methods for tasks, such as `exec`."""
        for workspace in await self.list_workspaces():
            if name in (workspace.name, workspace.task.id):
                return workspace
        raise error(
            Reason.NOT_FOUND,
            f"The project {self._tasks.project} has no workspace named {name[:80]!r}.",
            remedy="See `intertie workspace list`. `intertie task list` also shows expired ones.",
        )

    async def with_last_use(self, workspace: Workspace) -> Workspace:
        """Return a workspace with its `usage`, if it runs and its node answers within 5 seconds."""
        with suppress(IntertieError, TimeoutError):
            async with asyncio.timeout(_NODE_TIMEOUT_S):
                ranks = await read_stats(self.connection, workspace.task)
                return changed(workspace, usage=ranks[0])
        return workspace

    async def _workspace_to_use(self, name: str) -> Workspace:
        """Refuse another user's workspace by name: they may have reused that of a deleted one."""
        workspace = await self.get_workspace(name)
        if name != workspace.task.id and workspace.task.user != self.connection.user:
            raise other_user_error([workspace.task])
        return workspace

    async def wait_for_workspace(
        self, name: str, on_poll: Callable[[Workspace], None] = lambda _: None
    ) -> Workspace:
        """Wait until a workspace is running or stopped. After a stop, check its `unsaved`."""
        workspace = await self.get_workspace(name)
        while workspace.state not in (WorkspaceState.RUNNING, WorkspaceState.STOPPED):
            on_poll(workspace)
            await asyncio.sleep(_POLL_S)
            workspace = Workspace(await self._tasks.get_task(str(workspace.task.name)))
        if self.connection.is_in_server:
            return workspace
        return Workspace(await self._tasks.with_details(workspace.task, payload=False))

    async def stop_workspace(self, name: str, *, force: bool = False) -> Workspace:
        """Begin to stop a workspace and to save its home, unless it is stopped.

        Raises:
            IntertieError: WRONG_STATE if its saves are failing, unless `force` is set.
        """
        workspace = await self._workspace_to_use(name)
        if workspace.state is WorkspaceState.RUNNING and workspace.unsaved and not force:
            raise error(
                Reason.WRONG_STATE,
                f"Stopping {workspace.name} could lose files: "
                f"{format_condition(workspace.unsaved)}.",
                remedy=f"Copy them elsewhere, then run: intertie workspace stop {name} --force",
            )
        return Workspace(await self._tasks.cancel_task(str(workspace.task.name), "it was stopped"))

    async def start_workspace(
        self,
        name: str,
        changes: WorkspaceChanges | None = None,
        *,
        accept_writers: Sequence[str] = (),
        data: Sequence[DataItem] | None = None,
        env: Mapping[str, str] | None = None,
    ) -> Workspace:
        """Begin to start a workspace, unless it is started. Wait for a stop that is under way.

        In a started workspace, a change of the `workspace` section applies at once. Other changes
        wait for the next start, and `Workspace.pending_sections` lists them.
        `data` replaces its `task:` inputs, and is checked as by `link_pipeline`.
        `env` is added to its `run.env`.

        Raises:
            IntertieError: WRONG_STATE if its run is unreachable; CONSENT_REQUIRED if a less trusted
                region has written its home, and is not in `accept_writers`.
        """
        changes = changes or WorkspaceChanges()
        if data is not None or env:
            changes = changed(changes, inputs=await self._new_inputs(name, data, env or {}))
        while True:
            workspace = await self._workspace_to_use(name)
            _check_reachable(workspace)
            if workspace.state is WorkspaceState.STOPPING:
                workspace = await self.wait_for_workspace(workspace.task.id, _check_reachable)
            is_same = changes.applied_to(workspace.next_spec) == workspace.next_spec
            if is_same and workspace.state is not WorkspaceState.STOPPED:
                return workspace
            request = pb.RetryTaskRequest(
                name=str(workspace.task.name),
                reason="the workspace was started",
                request_id=self._ids.uuid7(),
                etag=str(workspace.task.version),
                workspace=WORKSPACE_CHANGES.to_pb(changes),
                accept_writers=accept_writers,
            )
            try:
                response = await self.connection.unary(TaskServiceStub, "RetryTask", request)
            except IntertieError as exc:
                if exc.reason is not Reason.ETAG_MISMATCH:
                    raise
            else:
                return Workspace(task_from_pb(response))

    async def start_from_older_copy(self, workspace: Workspace) -> Workspace:
        """Stop waiting for the unreachable region that has a workspace's newest save.

        The workspace starts from the newest reachable copy, and the later changes are given up.

        Args:
            workspace: From `get_workspace`, after `start_workspace`. Its `home_wait.next` has the
                age of the copy.

        Raises:
            IntertieError: WRONG_STATE if it does not wait for such a region, or no copy is
                reachable; ETAG_MISMATCH if it has changed since it was read.
        """
        request = pb.RetryTaskRequest(
            name=str(workspace.task.name),
            request_id=self._ids.uuid7(),
            etag=str(workspace.task.version),
            from_older_copy=True,
        )
        response = await self.connection.unary(TaskServiceStub, "RetryTask", request)
        return Workspace(task_from_pb(response))

    async def _new_inputs(
        self, name: str, data: Sequence[DataItem] | None, env: Mapping[str, str]
    ) -> WorkspaceInputs:
        task = await self._tasks.get_task(str((await self._workspace_to_use(name)).task.name))
        old = await read_spec(self.connection, task)
        spec = old if old.payload else Workspace(task).next_spec  # Pending changes are kept.
        spec = changed(spec, run=changed(spec.run, env={**spec.run.env, **env}))
        if data is not None:
            others = (item for item in old.data if not item.uri.startswith(TASK))
            reader = changed(old, data=(*data, *others), resume_from="", connect=())
            (reader,) = await self._tasks.link_pipeline([reader])
            check_new_inputs(old, reader)
            spec = changed(spec, data=reader.data)
        if old.payload is not None:
            sender = PayloadSender(self.connection, f"projects/{task.project}")
            spec = await sender.send(Packed(spec, {}))
        return WorkspaceInputs(data=spec.data, env=spec.run.env, payload=spec.payload)

    async def delete_workspace(self, name: str) -> list[str]:
        """Stop a workspace, and permanently delete it and its home. Returns as `delete_tasks`."""
        task = str((await self.stop_workspace(name, force=True)).task.name)
        while True:  # The first request keeps a stopping workspace from waiting for space.
            request = pb.CancelTaskRequest(
                name=task, reason="it was deleted", request_id=self._ids.uuid7(), discard=True
            )
            reply = await self.connection.unary(TaskServiceStub, "CancelTask", request)
            if task_from_pb(reply).is_final:
                return await self._tasks.delete_tasks([task])
            await self.wait_for_workspace(name, _check_reachable)

    async def wait_for_jupyter(self, name: str) -> JupyterServer:
        """Wait until JupyterLab listens in a running workspace. Reach it with `forward_port`.

        Raises:
            IntertieError: WRONG_STATE if the workspace has no JupyterLab, or stops meanwhile.
        """
        workspace = await self._workspace_to_use(name)
        if not workspace.settings.jupyter:
            raise error(Reason.WRONG_STATE, f"{name} was created without --jupyter.")
        text = b""
        session = self._tasks.exec(str(workspace.task.name), ["sh", "-c", _READ_SERVER_FILE])
        async with aclosing(session) as outputs:
            async for output in outputs:
                text = (text + output.stdout)[:_MAX_SERVER_FILE_BYTES]
        try:
            return msgspec.json.decode(text, type=JupyterServer)
        except msgspec.DecodeError:
            remedy = (
                f"See `intertie task logs {name}`. The workspace is billed until you "
                "stop it, and `intertie workspace open --shell` still works."
            )
            raise error(Reason.WRONG_STATE, "JupyterLab has failed.", remedy=remedy) from None


def _check_reachable(workspace: Workspace) -> None:
    """Raise WRONG_STATE instead of waiting for a region or node that may never return."""
    wait = workspace.task.wait
    if workspace.task.is_stranded and wait is not None:
        message = f"{workspace.name} is {workspace.state}: {wait.detail}."
        raise error(Reason.WRONG_STATE, message, remedy=f"It {wait.next}.")
