"""Run `run.build` once, and keep its changes as a layer on top of the image (ADR 65).

The script runs as the image's root in a staging helper, whose writable layer is a draft of the
directory cache. Only a script that succeeds has its draft committed, and only the same user and
project find it.
"""

import asyncio
import errno
import hashlib
import math
import os
import platform
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from edge_agent.domain.settings import PythonSettings
from edge_agent.node_disk.directories import INSIDE, PRIVATE
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import Image, Prepared, StagingContext
from edge_agent.node_disk.tree_scan import kernel_limit, scan_tree
from edge_agent.run_files.inputs.layer_output import BuildLogs, LayerOutput
from edge_agent.sandbox.image import find_shell, resolve
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.sandbox.shell import with_pipe_checks
from edge_agent.software import builder, layer_plan
from edge_agent.software.conda import RUN_SCRIPTS
from edge_agent.software.driver_check import packages_below
from edge_agent.software.limits import build_size_limit, with_size_limit
from edge_agent.software.python import LAYER_VENV, SETUP_SCRIPT, build_time_limit, with_pip
from edge_agent.supervisor.container.launcher import ContainerCommand
from edge_agent.supervisor.container.layers import status_of
from intertie.base import lookup
from intertie.base.programs import SYSTEM_PATH
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.arrays import array_id_of
from intertie.model.names import project_of
from intertie.model.pool import Device
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.site_network import sources_of
from intertie.model.spec import BuildSpec, FileRef

FIELD = "run.build"
FILES_DIRECTORY = "/build"
_CREATE_VENV = f"(! command -v python3 >/dev/null || python3 -I {SETUP_SCRIPT} {LAYER_VENV})"
_MAX_FAILURES = 256

WriteFiles = Callable[[StagingContext, Path, Collection[str]], Awaitable[object]]
"""Writes the entries of a run's upload that have these paths into a directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Build:
    """What one script gets. `software` has the image and the environment of `run.python`."""

    run: StagingContext
    spec: BuildSpec
    image: Image
    software: Prepared
    files: Sequence[FileRef]
    env: Mapping[str, str] = field(repr=False)
    key: str
    """A digest of its user, and of everything that determines its result."""

    @property
    def timeout_ms(self) -> float:
        """The run's timeout. With a deadline, it is shorter for each later member of a sweep."""
        return self.run.command.execution.timeout or math.inf


@dataclass(frozen=True, slots=True)
class _Failure:
    """A failed build. A run with a longer timeout than `timeout_ms` builds again."""

    reason: Reason
    message: str
    timeout_ms: float


@dataclass(eq=False)
class LayerStep:
    """The staging step for `run.build`.

    Attributes:
        devices: All accelerators of the node, because a preparation has none of its own.
        find_outage: Returns why the site cannot reach one of these sources, or "".
    """

    settings: PythonSettings
    sandbox: Sandbox
    cache: DirectoryCache
    devices: Collection[Device]
    write_files: WriteFiles
    find_outage: Callable[[set[str], IntertieError], Awaitable[str]]
    logs: BuildLogs
    _failures: dict[tuple[object, ...], _Failure] = field(default_factory=dict, repr=False)

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Build the layer unless it is cached, and put it on top of the image."""
        execution = run.command.execution
        if execution.build is None:
            return prepared
        build = await asyncio.to_thread(self._describe, run, execution.build, prepared)
        spec = DirectorySpec(FIELD, [FIELD, build.key], owner=run.command.task, is_sealed=True)
        build_once = partial(self._build_once, build, asyncio.get_running_loop().time())
        with self.logs.following(build.key, run):
            entry = await self.cache.get(run, spec, build_once)
        image = changed(build.image, rootfs=(str(entry / "files"), *build.image.rootfs))
        prepared = changed(prepared, image=image, layer=(entry / "id").read_text())
        if execution.python is None:
            return prepared
        packages = await asyncio.to_thread(lambda: tuple(packages_below(image, LAYER_VENV)))
        return changed(
            prepared,
            env={**prepared.env, "VIRTUAL_ENV": LAYER_VENV},
            path=(f"{LAYER_VENV}/bin", *prepared.path),
            packages=(*prepared.packages, *packages),
        )

    def _describe(self, run: StagingContext, spec: BuildSpec, prepared: Prepared) -> _Build:
        """Collect what the script gets, and list everything that determines its result. Blocks."""
        execution = run.command.execution
        image = prepared.image
        if image is None:
            raise invalid(FIELD, "needs run.image")
        # The project layer of `run.python` is left out, because it changes with any of the code.
        environment = tuple(each for each in prepared.mounts if each.target == builder.ROOT)
        venv = LAYER_VENV if environment else ""
        software = with_pip(changed(prepared, mounts=environment), self.settings, venv)
        has_nvcc = lookup.is_file(resolve(image.rootfs, "/usr/local/cuda/bin/nvcc"))
        devices = layer_plan.device_variables(self.devices, has_nvcc=has_nvcc)
        base = {
            "HOME": "/root",
            "DEBIAN_FRONTEND": "noninteractive",
            "PYTHONUNBUFFERED": "1",
            **image.env,
            **dict.fromkeys(builder.WORKER_VARIABLES, str(builder.build_limits(run).workers)),
            **builder.site_variables(self.sandbox, run.command),
            **software.env,
            **devices,
            "PATH": ":".join((*software.path, image.env.get("PATH", SYSTEM_PATH))),
        }
        variables = layer_plan.task_variables(execution, spec.script, run.secrets, base)
        files = layer_plan.named_files(execution, spec.files, run.upload)
        identity = (
            *(project_of(run.command.task), run.command.principal, spec.cache_key),
            # With its checks, because a layer that was built without them may be incomplete.
            with_pipe_checks(spec.script, is_bash=True),
            *(image.digest, str(image.has_owners), platform.machine()),
            # Each build of an environment has its own path, and may have other versions.
            *(mount.source for mount in environment),
            layer_plan.digest_of_files(files),
            repr(sorted((devices | variables).items())),
            # A task with a network must not get what a task without one has written.
            str(builder.offline_servers(self.sandbox, run.command) is None),
        )
        return _Build(
            run=run,
            spec=spec,
            image=image,
            software=software,
            files=files,
            env=base | variables,
            key=hashlib.sha256(ascii(identity).encode()).hexdigest(),
        )

    async def _build_once(self, build: _Build, requested_s: float, entry: Path) -> None:
        """Fill a draft, unless the same build has failed for another member of the sweep.

        Since `requested_s`, the run may have waited for the builds of members that were stopped.
        """
        command = build.run.command
        failure = self._failures.get(_failure_key(build))
        if failure is not None and build.timeout_ms <= failure.timeout_ms:
            raise error(failure.reason, failure.message)
        try:
            await self._fill(build, entry)
        except IntertieError as exc:
            would_recur = isinstance(exc, CallerError) or exc.reason is Reason.CACHE_FULL
            sources = sources_of(changed(command.execution, image=""), ())
            if would_recur and not await self.find_outage(set(sources), exc):
                self._remember_failure(build, exc)
            raise
        except asyncio.CancelledError:
            # If a pull used up much of the timeout, the next member can still succeed.
            waited_ms = (asyncio.get_running_loop().time() - requested_s) * 1000
            if build.run.timed_out.is_set() and waited_ms >= build.timeout_ms:
                self._remember_failure(
                    build, invalid(FIELD, "took longer than run.timeout; raise it")
                )
            raise

    def _remember_failure(self, build: _Build, failure: IntertieError) -> None:
        task_id = build.run.command.task.rpartition("/")[2]
        note = f"This build has failed for task {task_id}, so the node did not repeat it."
        self._failures[_failure_key(build)] = _Failure(
            failure.reason, f"{failure}\n{note}", build.timeout_ms
        )
        if len(self._failures) > _MAX_FAILURES:
            del self._failures[next(iter(self._failures))]

    async def _fill(self, build: _Build, entry: Path) -> None:
        run = build.run
        layer = entry / "files"
        entry.chmod(PRIVATE)  # It can have set-ID files until the commit.
        max_bytes, limit_text = build_size_limit(run.command.disk, self.settings.max_bytes)
        limit_ms, too_slow = build_time_limit(self.settings, run.command.execution.timeout)
        output = LayerOutput(run.secrets.values(), partial(self.logs.write, build.key))

        def measure() -> int:
            size = scan_tree(layer, max_bytes).size
            run.progress(StagingProgress(ProgressStep.BUILDING, FIELD, size, detail=output.last()))
            return size

        try:
            # The quota is higher than the limit, so that the scan reports the cause first.
            with closing(output), kernel_limit(entry, entry, 2 * max_bytes):
                async with asyncio.timeout(limit_ms / 1000):
                    await with_size_limit(
                        self._run_script(build, layer, max_bytes, output),
                        measure,
                        run,
                        f"{FIELD}: the script",
                        max_bytes=max_bytes,
                        cache_bytes=self.cache.max_bytes,
                        limit_text=limit_text,
                    )
        except TimeoutError:
            raise error(Reason.INVALID_FIELD, f"{FIELD}: {too_slow}.{output.tail()}") from None
        if status_of((str(layer),), INSIDE.root) is not None:
            problem = f"wrote below {INSIDE.root}, where a run has its own directories"
            raise invalid(FIELD, problem, remedy="Write to another directory, such as /opt.")
        (entry / "id").write_text(secrets.token_hex(8))

    async def _run_script(
        self, build: _Build, layer: Path, max_bytes: int, output: LayerOutput
    ) -> None:
        run = build.run
        shell = await asyncio.to_thread(find_shell, build.image.rootfs)
        script = with_pipe_checks(build.spec.script, is_bash=shell.endswith("/bash"))
        argv = (shell, "-c", _wrapper(build), shell, script)
        cwd = await self._create_layer(build, layer)
        for name in sorted(layer_plan.withheld_variables(run.command.execution, build.spec.script)):
            output.warn(f"{name} has a secret, so it is not set; name ${name} in the script")
        try:
            result = await self.sandbox.run_in_layer(
                ContainerCommand(argv, build.env, cwd),
                layer,
                limits=changed(builder.build_limits(run), field=FIELD, disk_bytes=max_bytes),
                mounts=build.software.mounts,
                rootfs=build.image.rootfs,
                policy=await builder.egress_policy(self.sandbox, run.command),
                on_output=output.write,
            )
        except OSError as exc:
            if exc.errno == errno.ENAMETOOLONG:
                raise invalid(FIELD, "has made a path that is too long for this node") from None
            # The image or the script may be the cause, so this must not count against the node.
            raise error(Reason.UNREACHABLE, f"{FIELD}: cannot build: {exc.strerror}") from None
        if result.code:
            message = f"{FIELD}: the script failed with exit code {result.code}.{output.tail()}"
            if builder.offline_servers(self.sandbox, run.command) is not None:
                message += "\nThe task has no network, so its build reaches only the package index."
            raise error(Reason.INVALID_FIELD, message)

    async def _create_layer(self, build: _Build, layer: Path) -> str:
        """Create the layer with the named files, and return the script's directory."""
        uid = self.sandbox.helper_uid
        directory = Path(f"{layer}{FILES_DIRECTORY}") if build.files else layer
        for path in (layer, directory):
            path.mkdir(exist_ok=True)
            os.chown(path, uid or -1, uid or -1)
        if not build.files:
            return f"/{build.image.working_dir.lstrip('/')}"
        paths = {each.path for each in build.files}
        await self.write_files(replace(build.run, uid=uid), directory, paths)
        return FILES_DIRECTORY


def _wrapper(build: _Build) -> str:
    """Return the shell code that runs the script, which is its first argument."""
    lines = ["exec 2>&1"]  # One pipe keeps the order of the output.
    if build.software.has_activation_scripts:
        lines.append(RUN_SCRIPTS)
    if build.run.command.execution.python is not None:
        lines.append(f"{_CREATE_VENV} || exit")
    return "\n".join([*lines, 'exec "$0" -e -c "$1" run.build'])


def _failure_key(build: _Build) -> tuple[object, ...]:
    """The members of a sweep share a failure. A retry, or other limits, get another build."""
    command = build.run.command
    limits = (command.memory, command.disk, command.is_preparation)
    return (build.key, array_id_of(command.task), command.run, command.token.sub, limits)
