"""Run jobs of the transfer helper for a run, with the run's credentials and nothing else."""

import asyncio
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.progress import ProgressSink, TransferMeter
from edge_agent.node_disk.steps import Mount
from edge_agent.run_files.transfer.blob_stream import run_with_blobs
from edge_agent.run_files.transfer.jobs import (
    Download,
    GetObjects,
    Job,
    PutObjects,
    Resolve,
    SourceVersion,
    TransferReport,
    TransferRequest,
)
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.sandbox.limits import MIN_TRANSFER_BYTES, HelperLimits
from edge_agent.sandbox.runtime import HOST_NETWORK, NO_NETWORK, HelperResult, Sandbox
from edge_agent.sandbox.site import proxy_user
from edge_agent.supervisor.masking import mask_text
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.names import project_of
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.variables import expand_variables
from intertie.tree.sources import BlobContent
from serverlib.model.agent_session import StartRun

VARIABLES = (
    *("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
    *("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"),
    *("AWS_S3_ADDRESSING_STYLE", "AWS_REQUEST_PAYER"),
    *("HF_TOKEN", "HF_ENDPOINT", "MODELSCOPE_API_TOKEN", "MODELSCOPE_ENDPOINT"),
)
"""The task's variables that the helper gets. Others, such as LD_PRELOAD, could take it over."""
FINISH_MS = 600_000
"""How long the uploads of a stopped run may make no progress."""
MIN_BYTES_PER_S = 256 << 10
"""Slower progress only delays the end. The task's own server could otherwise hold the node."""
_COMMAND = (sys.executable, "-P", "-m", "edge_agent.run_files.transfer.worker")


class Transfers:
    """Starts the helper. `stall_ms` is how long it retries an unreachable server."""

    def __init__(self, sandbox: Sandbox, secrets: RunSecrets, stall_ms: int) -> None:
        self._sandbox = sandbox
        self._secrets = secrets
        self._stall_ms = stall_ms
        self._deadlines_s: dict[RunKey, float] = {}
        self._running: dict[asyncio.Timeout, RunKey] = {}

    def limit(self, key: RunKey, within_ms: int) -> None:
        """End the jobs of a run after this time without progress. The earliest limit applies."""
        deadline_s = asyncio.get_running_loop().time() + within_ms / 1000
        self._set_deadline(key, min(deadline_s, self._deadlines_s.get(key, deadline_s)))

    def _on_progress(self, key: RunKey, size: int) -> None:
        if (deadline_s := self._deadlines_s.get(key)) is not None:
            latest_s = max(deadline_s, asyncio.get_running_loop().time() + FINISH_MS / 1000)
            self._set_deadline(key, min(deadline_s + size / MIN_BYTES_PER_S, latest_s))

    def _set_deadline(self, key: RunKey, deadline_s: float) -> None:
        self._deadlines_s[key] = deadline_s
        for timeout, owner in self._running.items():
            if owner == key and not timeout.expired():
                timeout.reschedule(deadline_s)

    def release(self, key: RunKey) -> None:
        """Drop the limit of a run that was removed."""
        self._deadlines_s.pop(key, None)
        # A placement that has resumed from its disk was not allowed to upload until now (ADR 61).
        renewed_s = asyncio.get_running_loop().time() + FINISH_MS / 1000
        for other, deadline_s in list(self._deadlines_s.items()):
            if other.task == key.task and other.token > key.token:
                self._set_deadline(other, max(deadline_s, renewed_s))

    @property
    def uid(self) -> int | None:
        """The owner of downloaded files, or None if that is the agent's user."""
        return None if self._sandbox.unavailable else self._sandbox.helper_uid

    async def run(
        self,
        command: StartRun,
        field: str,
        job: Job,
        *,
        progress: ProgressSink = lambda _: None,
        stall_factor: int = 1,
        blobs: Sequence[BlobContent] = (),
    ) -> SourceVersion:
        """Run a job and return its result.

        Args:
            command: The run, whose variables and secrets are the credentials.
            field: The field of the spec that its progress and errors name.
            job: What to do.
            progress: Receives the progress of a download.
            stall_factor: Multiplies the time for which an unreachable server is retried.
            blobs: The contents that `Object.blob` refers to. Errors of their reads pass through.

        Raises:
            IntertieError: A `CallerError` if another attempt would fail too.
            OSError: The helper could not be started.
        """
        key = RunKey(command.task, command.token)
        timeout = asyncio.timeout_at(self._deadlines_s.get(key))
        try:
            async with timeout:
                self._running[timeout] = key
                return await self._run(command, field, job, progress, stall_factor, blobs)
        except TimeoutError:
            if not timeout.expired():
                raise
            message = f"{field}: the upload made too little progress after the run had ended."
            raise error(Reason.TOO_LARGE, message, remedy="Use a faster server.") from None
        finally:
            self._running.pop(timeout, None)

    async def _run(
        self,
        command: StartRun,
        field: str,
        job: Job,
        progress: ProgressSink,
        stall_factor: int,
        blobs: Sequence[BlobContent],
    ) -> SourceVersion:
        sandbox, last = self._sandbox, TransferReport()
        if sandbox.network == NO_NETWORK:
            raise error(Reason.UNREACHABLE, f"{field}: this node's sandbox has no network.")
        secrets = await self._secrets.get(command)
        env = sandbox.variables(proxy_user(command)) | transfer_variables(command, secrets)
        meter = TransferMeter(field)

        def on_line(line: str) -> None:
            nonlocal last
            with suppress(msgspec.DecodeError):
                before = last.done
                last = msgspec.json.decode(line, type=TransferReport)
                self._on_progress(RunKey(command.task, command.token), max(0, last.done - before))
                if last.is_rate_limited and last.done == before:
                    progress(StagingProgress(ProgressStep.RATE_LIMITED, field))
                elif last.done:
                    progress(meter(last.done, last.total))

        uid = None
        if isinstance(job, PutObjects) and not sandbox.unavailable:
            # The helper has only the run's own access, so it need not check who owns a file.
            uid = job.uid
            job = changed(job, uid=None)
        request = self._request(command, job, stall_factor)
        encoded = await asyncio.to_thread(msgspec.json.encode, request)
        limits = HelperLimits.of(command, field, MIN_TRANSFER_BYTES)
        env["TOKIO_WORKER_THREADS"] = str(limits.workers)

        async def run_helper(stdin: bytes | socket.socket) -> HelperResult:
            if sandbox.unavailable:
                host_env = {"HOME": "/nonexistent", **env}
                return await sandbox.run_process(
                    _COMMAND, limits=limits, env=host_env, stdin=stdin, on_line=on_line
                )
            return await sandbox.run_helper(
                _COMMAND,
                limits=limits,
                mounts=_mounts(job),
                env=env,
                stdin=stdin,
                on_line=on_line,
                uid=uid,
                as_root=uid is not None and bool(command.execution.image),
            )

        if blobs:
            result = await run_with_blobs(run_helper, encoded, blobs)
        else:
            result = await run_helper(encoded)
        if last.result is not None:
            return last.result
        crash = f"the transfer ended with {result.code}: {result.stderr[-300:].decode('latin-1')}"
        message = mask_text(last.message or crash, secrets.values())
        raise error(last.reason or Reason.INTERNAL, f"{field}: {message}")

    def _request(self, command: StartRun, job: Job, stall_factor: int) -> TransferRequest:
        sandbox = self._sandbox
        policy = sandbox.policy.of_project(project_of(command.task))
        return TransferRequest(
            job=job,
            stall_ms=self._stall_ms * stall_factor,
            rules=None if sandbox.settings.network == HOST_NETWORK else policy.rules,
            host_addresses=tuple(map(str, policy.host_addresses)),
            resolved=dict(policy.resolved),
            is_restricted=policy.is_restricted,
            subnets=tuple(map(str, policy.subnets)),
            denied=tuple(map(str, policy.denied)),
        )


def transfer_variables(command: StartRun, secrets: Mapping[str, str]) -> dict[str, str]:
    """Return the endpoints and credentials that a run's transfers use."""
    given = {**expand_variables(command.execution.env, secrets), **secrets}
    return {name: given[name] for name in VARIABLES if name in given}


def _mounts(job: Job) -> list[Mount]:
    if isinstance(job, Resolve | Download | GetObjects) and job.target:
        return [Mount(source=job.target, target=job.target, writable=True)]
    if isinstance(job, PutObjects) and job.root:
        return [Mount(source=job.root, target=job.root)]
    return []
