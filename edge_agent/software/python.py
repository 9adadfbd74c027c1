"""Give a run its Python environment (docs/tasks/environments.md).

An environment is cached by the files that list its dependencies. Packages that are built from the
task's own directories form a project layer on top of it, which is cached by all of the task's
files. A change of the code therefore builds only that layer.
"""

import asyncio
import os
import re
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from edge_agent.domain.run import needs_pip
from edge_agent.domain.settings import PythonSettings
from edge_agent.node_disk.directories import INSIDE
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.steps import Image, Mount, Prepared, StagingContext
from edge_agent.sandbox.host import identify_pythons, with_base_pythons
from edge_agent.sandbox.image import resolve
from edge_agent.sandbox.package_metadata import environment_packages
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.software.build_output import format_warnings
from edge_agent.software.builder import (
    LAYER,
    LOCAL,
    ROOT,
    TOOLS,
    VENV,
    BuildReport,
    PythonBuild,
    PythonBuilder,
    build_limits,
)
from edge_agent.software.conda import channel_server
from edge_agent.software.limits import error_output
from edge_agent.software.package_pins import check_pin, format_pin, with_pin_remedy
from edge_agent.software.planner import PlanRequest
from intertie.base.values import changed
from intertie.errors import CallerError, invalid
from intertie.model.inputs import VARIABLE
from intertie.model.pins import MAX_PIN_CHARS, PYTHON_FIELD, is_locked
from intertie.model.spec import PythonSpec
from intertie.model.units import format_millis
from intertie.model.variables import expand_variables
from serverlib.model.agent_session import StartRun

SETUP_SCRIPT = f"{TOOLS}/setup_venv.py"
SETUP_VENV = "/intertie/scratch/.venv"
HOME_VENV = "/intertie/checkpoint/.local/share/intertie/venv"
LAYER_VENV = "/opt/intertie/venv"
"""Where `run.build` installs on top of `run.python`, whose own environment is read-only."""
_GLIBC_LOADERS = ("/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1")
BUILD_VARIABLE = re.compile(
    r"(PIP|UV)_((EXTRA_)?INDEX_URL|FIND_LINKS)|PIP_TRUSTED_HOST|UV_(DEFAULT_INDEX|INSECURE_HOST)"
    r"|UV_INDEX(_\w+_(USERNAME|PASSWORD))?|(C|CPP|CXX|LD)FLAGS|CMAKE_\w+|TORCH_CUDA_ARCH_LIST"
    r"|SETUPTOOLS_SCM_\w+|CONDA_OVERRIDE_\w+|(CONDA|MAMBA)_CHANNEL_ALIAS"
)
"""Variables that a build gets unasked. With all, each member of a sweep would need a build."""
BUILD_ALLOWANCE_MS = 600_000
"""How much longer than `run.timeout` a build may take."""


class PythonStep:
    """The staging step for `run.python`.

    `host_path` is the PATH of tasks without an image, and `cuda` the version for conda's solver.
    """

    def __init__(
        self,
        settings: PythonSettings,
        sandbox: Sandbox,
        cache: DirectoryCache,
        host_path: str,
        cuda: str = "",
    ) -> None:
        self._cuda = cuda
        self._settings = settings
        self._sandbox = sandbox
        self._host_path = host_path
        self._builder = PythonBuilder(settings, sandbox, cache, with_base_pythons(host_path))

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Build the environment unless it is cached, and put it first in PATH."""
        execution = run.command.execution
        if execution.python is not None:
            prepared = await self._add_environment(run, execution.python, prepared)
        return prepared

    async def _add_environment(
        self, run: StagingContext, python: PythonSpec, prepared: Prepared
    ) -> Prepared:
        limit_ms, problem = build_time_limit(self._settings, run.command.execution.timeout)
        try:
            # The limit includes the wait for another run that builds the same environment.
            async with asyncio.timeout(limit_ms / 1000):
                build, base, layer = await self._get_pinned(run, python, prepared.image)
        except TimeoutError:
            raise invalid("run.python", problem) from None
        report = BuildReport.read(layer)
        if report.has_generated and not run.command.is_preparation:
            await run.inputs_staged()
            await self._copy_generated(run, layer)
        is_on_host = bool(self._sandbox.unavailable)
        venv = f"{base}/venv" if is_on_host else VENV
        mounts = [*prepared.mounts, Mount(source=str(base), target=ROOT)]
        conda = report.activation
        prepared = changed(prepared, packages=report.packages + (conda.packages if conda else ()))
        if conda and conda.before_scripts:
            conda = conda.before_scripts
            prepared = changed(prepared, has_activation_scripts=True)
        path = [*(conda.path if conda else [f"{venv}/bin"]), *prepared.path]
        if report.local:
            mounts.append(Mount(source=str(layer), target=LOCAL))
            path.insert(0, f"{LAYER.replace(LOCAL, str(layer)) if is_on_host else LAYER}/bin")
        env = {**prepared.env, **(conda.variables if conda else {"VIRTUAL_ENV": venv})}
        found = (*build.plan.warnings, *BuildReport.read(base).warnings, *report.warnings)
        warnings = prepared.warnings + format_warnings(found)
        return changed(prepared, mounts=tuple(mounts), env=env, path=tuple(path), warnings=warnings)

    async def _get_pinned(
        self, run: StagingContext, python: PythonSpec, image: Image | None
    ) -> tuple[PythonBuild, Path, Path]:
        """Like `_find_or_build`, with the packages of the task's earlier ranks and attempts."""
        pin = run.command.pins.get(PYTHON_FIELD, "")
        build, identity = await self._describe(run, python, image)
        if pin:
            cached = await self._builder.find(build, identity)
            if cached is None or await _pin_of(run, cached) != pin:
                build, identity = await self._describe(run, python, image, pin)
        try:
            base, layer = await self._find_or_build(build, identity)
        except CallerError as exc:
            if not build.request.pin:
                raise
            raise with_pin_remedy(exc, run.command.task) from None
        installed = await _pin_of(run, base)
        check_pin(run.command.task, PYTHON_FIELD, pin, installed)
        if not is_locked(python):
            if len(installed) > MAX_PIN_CHARS:
                raise invalid(PYTHON_FIELD, "has too many packages to pin", remedy="Use uv.lock.")
            run.pins[PYTHON_FIELD] = installed
        return build, base, layer

    async def _find_or_build(self, build: PythonBuild, identity: list[str]) -> tuple[Path, Path]:
        """Return the cache entries of the environment and of its project layer. They may be one."""
        get = partial(self._builder.get, build)
        for _ in range(2):
            base = await get(identity)
            report = BuildReport.read(base)
            if not report.local or report.code_digest == build.code_digest:
                return base, base
            layer = await get(["project layer", str(base), build.code_digest], base)
            dependencies = BuildReport.read(layer).dependencies
            if dependencies == report.dependencies:
                return base, layer
            # A build backend can compute the dependencies from any file.
            identity = [*identity, dependencies]
        base = await get([*identity, build.code_digest])
        return base, base

    async def _copy_generated(self, run: StagingContext, layer: Path) -> None:
        """Put the files of an editable build beside their sources, with the rights of the task."""
        # The build's disk limit has counted hard links once, and this copy has no limit of its own.
        copy = ("/bin/cp", "-RPT", "--preserve=links", "--remove-destination")
        generated = f"{LAYER}/generated"
        work = run.directories.work
        limits = build_limits(run)
        if self._sandbox.unavailable:
            argv = (*copy, generated.replace(LOCAL, str(layer)), work)
            result = await self._sandbox.run_process(argv, limits=limits, uid=run.uid)
        else:
            mounts = [
                Mount(source=str(layer), target=LOCAL),
                Mount(source=work, target=INSIDE.work, writable=True),
            ]
            argv = (*copy, generated, INSIDE.work)
            result = await self._sandbox.run_helper(
                argv, limits=limits, mounts=mounts, network=False, uid=run.uid
            )
        if result.code:
            detail = error_output(result)[-300:]
            raise invalid("run.python", f"cannot add built files to the work directory: {detail}")

    async def _describe(
        self, run: StagingContext, python: PythonSpec, image: Image | None, pin: str = ""
    ) -> tuple[PythonBuild, list[str]]:
        """Plan the build, and list everything that determines its dependencies."""
        if image and not await asyncio.to_thread(_has_glibc, image):
            raise invalid("run.python", "needs glibc, which the image lacks; use a Debian variant")
        env = run.command.execution.env
        known = {**expand_variables(env, run.secrets), **run.secrets}
        if python.is_conda:
            known.setdefault("CONDA_OVERRIDE_CUDA", self._cuda)
        request = PlanRequest(
            python=python,
            work=run.directories.work,
            excluded=tuple(path for name, path in env.items() if name.startswith(VARIABLE)),
            # The planner writes these values to a file, where no secret may be.
            variables=dict(expand_variables(env, {}).items() & known.items()),
            pin=pin,
            uid=run.uid if self._sandbox.unavailable else self._sandbox.helper_uid,
        )
        plan, result = await self._builder.plan(run, request)
        names = {*plan.variables, *filter(BUILD_VARIABLE.fullmatch, known)}
        build = PythonBuild(
            run=run,
            request=request,
            plan=plan,
            code_digest=result.code_digest,
            image=image,
            platform=image.digest if image else identify_pythons(self._host_path),
            variables={name: known[name] for name in sorted(names) if name in known},
        )
        wheels = self._settings.wheel_dir
        identity = [
            *("python", repr(python), repr(plan), result.digest, build.platform),
            run.command.principal,  # Any build of this user can change the environment's files.
            *(repr(build.variables), repr(self._builder.sources(build))),
            repr(sorted(await asyncio.to_thread(os.listdir, wheels)) if wheels else ()),
            # A build without a sandbox has the paths of the host, and a task with a
            # network must not get the code of one without.
            *(str(bool(self._sandbox.unavailable)), run.command.execution.network),
        ]
        if python.is_conda:
            identity.append(channel_server(self._sandbox.variables()))
        if pin:
            identity.append(pin)
        return build, identity


@dataclass(frozen=True, slots=True)
class PipStep:
    """The staging step that lets a run install packages on top of all its cached software."""

    settings: PythonSettings
    sandbox: Sandbox

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """See `needs_pip`."""
        if not needs_pip(run.command) or self.sandbox.unavailable:
            return prepared
        is_writable = prepared.image is not None and run.command.execution.python is None
        is_writable &= run.command.workspace is None  # Changes to the image are not kept.
        return with_pip(prepared, self.settings, "" if is_writable else setup_venv_of(run.command))


def with_pip(prepared: Prepared, settings: PythonSettings, venv: str) -> Prepared:
    """Give pip the operator's packages, and a virtual environment unless `venv` is empty."""
    mounts = list(prepared.mounts)
    env = dict(prepared.env)
    path = prepared.path
    if settings.wheel_dir:
        mounts.append(Mount(source=settings.wheel_dir, target=f"{TOOLS}/wheels"))
        env["PIP_FIND_LINKS"] = f"{TOOLS}/wheels"
    if venv:
        script = Path(__file__).with_name("setup_venv.py")
        mounts.append(Mount(source=str(script), target=SETUP_SCRIPT))
        env["VIRTUAL_ENV"], path = venv, (f"{venv}/bin", *path)
    return changed(prepared, mounts=tuple(mounts), env=env, path=path)


def setup_venv_of(command: StartRun) -> str:
    """Return where pip installs, or "" without pip. A workspace keeps its packages in its home."""
    if not needs_pip(command):
        return ""
    return SETUP_VENV if command.workspace is None else HOME_VENV


def build_time_limit(settings: PythonSettings, run_timeout_ms: int) -> tuple[int, str]:
    """Return the time limit of a run's build in ms, and the error for exceeding it."""
    own_ms = BUILD_ALLOWANCE_MS + run_timeout_ms
    if run_timeout_ms and own_ms < settings.timeout_ms:
        allowance = format_millis(BUILD_ALLOWANCE_MS)
        return own_ms, f"the build took longer than {allowance} plus run.timeout; raise run.timeout"
    limit = format_millis(settings.timeout_ms)
    return settings.timeout_ms, f"the build exceeded this node's limit of {limit}"


async def _pin_of(run: StagingContext, entry: Path) -> str:
    packages = environment_packages((str(entry),), VENV.removeprefix(ROOT), run.secrets.values())
    return await asyncio.to_thread(format_pin, packages)


def _has_glibc(image: Image) -> bool:
    return any(resolve(image.rootfs, path).is_file() for path in _GLIBC_LOADERS)
