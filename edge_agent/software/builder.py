"""Run one build of a Python environment, or of its project layer, with uv and micromamba.

Installing a package can run the task's code. The build therefore runs in the sandbox, and only the
same user and project use its result. It may write to that user's package cache, whose files the
environment shares through hard links (ADR 37). The agent follows no link that a build has made. A
node without a sandbox builds as the task's user.
"""

import asyncio
import errno
import hashlib
import json
import os
import re
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NoReturn

import msgspec
import uv

from edge_agent.domain.runtimes import ANY_MARKER
from edge_agent.domain.settings import PythonSettings
from edge_agent.node_disk.directories import INSIDE
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.privileges import change_owner
from edge_agent.node_disk.steps import Image, Mount, StagingContext
from edge_agent.node_disk.tree_scan import kernel_limit, scan_tree
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox.egress import EgressPolicy
from edge_agent.sandbox.limits import DEFAULT_BUILD_MEMORY_BYTES, MIN_BUILD_BYTES, HelperLimits
from edge_agent.sandbox.runtime import NO_NETWORK, HelperResult, Sandbox
from edge_agent.sandbox.site import INDEX_ONLY, proxy_user, server_of
from edge_agent.software import conda, outage, probe
from edge_agent.software.build_output import BuildProgress, remedies_for, warnings_in
from edge_agent.software.build_plan import BUILD_HOME, BuildPlan, as_pip_arguments
from edge_agent.software.index import PYPI_SERVERS, index_servers
from edge_agent.software.limits import build_size_limit, error_output, with_size_limit
from edge_agent.software.package_pins import conda_constraints
from edge_agent.software.planner import PlanRequest, PlanResult
from intertie.base.programs import SYSTEM_PATH, program
from intertie.base.system_trust import system_ca_file
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.names import project_of
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.site_network import PACKAGES
from intertie.model.spec import Resources
from serverlib.model.agent_session import StartRun
from serverlib.model.egress import EgressRule

ROOT = "/intertie/python"
VENV = f"{ROOT}/venv"
LOCAL = "/intertie/local"
"""Where a run has the cache entry with its project layer."""
LAYER = f"{LOCAL}/project"
TOOLS = "/intertie/tools"
_UV = f"{TOOLS}/uv"
_MICROMAMBA = f"{TOOLS}/micromamba"
_MIN_PYTHON = (3, 8)
"""The oldest one that uv and `install_packages.py` support."""
_CACHE = "cache"
"""The name of the user's package cache in the entry that is being built."""
_MAX_REPORT_BYTES = 64 << 10
_PIP_VARIABLES = {
    "PIP_INDEX_URL": "UV_DEFAULT_INDEX",
    "UV_INDEX_URL": "UV_DEFAULT_INDEX",
    "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL",
    "PIP_TRUSTED_HOST": "UV_INSECURE_HOST",
    "PIP_DEFAULT_TIMEOUT": "UV_HTTP_TIMEOUT",
}
_NO_PROJECT = ("--no-project", "--no-config")
_MAX_MESSAGE_CHARS = 1_500
_INDEX_VARIABLES = frozenset({"UV_INDEX_URL", "UV_DEFAULT_INDEX"})
_INTERPRETER_SOURCES = ("https://github.com", "https://releases.astral.sh")
WORKER_VARIABLES = (
    "CMAKE_BUILD_PARALLEL_LEVEL",
    "MAX_JOBS",  # For PyTorch's extensions.
    "UV_CONCURRENT_BUILDS",
    "UV_CONCURRENT_INSTALLS",
)
_PLANNER = (sys.executable, "-P", "-m", "edge_agent.software.planner")
_PROBE = (sys.executable, "-P", "-m", probe.__name__)


class BuildReport(Value, frozen=True, kw_only=True):
    """What a build has made. The task's code can forge it, so the agent opens none of its paths.

    Attributes:
        local: The requirements that were built from the task's directories, as in `-e ./lib`.
        dependencies: A digest of what these packages require.
        has_generated: Whether the layer has files that belong into the work directory.
        code_digest: The digest of the files that the build saw.
        warnings: uv's warnings.
        packages: The installed packages that reveal a runtime, as `NAME-VERSION`.
        activation: Set for a conda environment.
    """

    local: tuple[str, ...]
    dependencies: str
    has_generated: bool
    code_digest: str = ""
    warnings: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    activation: conda.Activation | None = None

    @classmethod
    def read(cls, entry: Path) -> BuildReport:
        """Return the report of a cache entry."""
        return msgspec.json.decode(entry.with_name("report.json").read_bytes(), type=cls)

    def write(self, entry: Path) -> None:
        """Store the report beside the entry's content, where the build cannot write."""
        entry.with_name("report.json").write_bytes(msgspec.json.encode(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class PythonBuild:
    """What to build. `platform` identifies the image or the host's Pythons."""

    run: StagingContext
    request: PlanRequest
    plan: BuildPlan
    code_digest: str
    image: Image | None
    platform: str
    variables: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Job:
    """A build in progress. With `rebuild`, it installs only these local requirements."""

    build: PythonBuild
    entry: Path
    mounts: Sequence[Mount]
    rebuild: Sequence[str]
    progress: BuildProgress
    activation: conda.Activation | None
    refreshes: bool = False
    """Whether uv asks the index again. A pinned version may be newer than its cached answer."""

    @property
    def cache(self) -> str:
        """The path of the package cache in the sandbox."""
        return f"{LOCAL if self.rebuild else ROOT}/{_CACHE}"


class PythonBuilder:
    """Fills cache entries. `host_path` is the PATH of tasks without an image."""

    def __init__(
        self, settings: PythonSettings, sandbox: Sandbox, cache: DirectoryCache, host_path: str
    ) -> None:
        self._settings = settings
        self._sandbox = sandbox
        self._cache = cache
        self._host_path = host_path
        self._cache_users: dict[tuple[str, ...], PythonBuild] = {}
        """The build that has each package cache, until its own entry is committed."""

    async def plan(self, run: StagingContext, request: PlanRequest) -> tuple[BuildPlan, PlanResult]:
        """Plan a build, or copy its files. See `planner.py`."""
        ended = await self._sandbox.run_process(
            _PLANNER, limits=build_limits(run), stdin=msgspec.json.encode(request)
        )
        if ended.code:
            detail = error_output(ended)[-300:]
            raise error(Reason.INTERNAL, f"run.python: planning the build failed: {detail}")
        result: PlanResult = msgspec.json.decode(ended.stdout, type=PlanResult)
        if result.problem:
            raise error(Reason.INVALID_FIELD, result.problem)
        if result.plan is None:
            raise OSError(result.errno, os.strerror(result.errno or errno.EIO))
        return result.plan, result

    async def find(self, build: PythonBuild, identity: list[str]) -> Path | None:
        """Return an environment if it is cached."""
        found = await self._cache.find(build.run, self._spec(build, identity))
        return found[0] if found else None

    async def get(self, build: PythonBuild, identity: list[str], base: Path | None = None) -> Path:
        """Find or build an environment, or only the project layer for the one in `base`."""
        spec = self._spec(build, identity)
        family = tuple(spec.family)
        try:
            return await self._cache.get(build.run, spec, partial(self._fill, build, family, base))
        finally:
            if self._cache_users.get(family) is build:
                del self._cache_users[family]

    def _spec(self, build: PythonBuild, identity: list[str]) -> DirectorySpec:
        command = build.run.command
        # What a build without a network has written must not reach a build with one.
        has_network = not self._is_offline(build)
        user = (project_of(command.task), command.principal)
        family = ("packages", *user, build.request.python.cache_key, str(has_network))
        # Without a sandbox, Python itself adds bytecode to the environment.
        is_checked = not self._sandbox.unavailable
        return DirectorySpec("run.python", identity, family, command.task, is_checked=is_checked)

    @asynccontextmanager
    async def _package_cache(
        self, build: PythonBuild, family: tuple[str, ...], entry: Path
    ) -> AsyncIterator[tuple[Path, int]]:
        """Yield the user's package cache and its bytes. It is kept even if the build fails."""
        spec = DirectorySpec("run.python", family, owner=build.run.command.task, is_private=True)
        max_bytes = min(self._settings.max_bytes, self._cache.max_bytes // 4)
        if self._cache_users.setdefault(family, build) is not build:
            # Rather than wait for the other build, this one gets a cache that is not kept.
            spec = replace(spec, identity=[str(entry)])
            max_bytes = 0
        async with self._cache.write(build.run.command, spec) as (draft, size):
            try:
                yield draft, size
            except IntertieError as exc:
                if exc.reason in (Reason.TOO_LARGE, Reason.CACHE_FULL):
                    max_bytes = 0
                raise
            finally:
                with suppress(IntertieError, OSError):  # The next build then has an empty cache.
                    await self._cache.commit(draft, max_bytes)

    async def _fill(
        self, build: PythonBuild, family: tuple[str, ...], base: Path | None, entry: Path
    ) -> None:
        run = build.run
        home = entry.with_name("home")
        # Without mounts, an editable package keeps the path of this copy, so the copy must stay.
        source = entry / "source" if self._sandbox.unavailable else entry.with_name("source")
        max_bytes, _ = build_size_limit(run.command.disk, self._settings.max_bytes)
        writable = {LOCAL if base else ROOT: entry, INSIDE.work: source, BUILD_HOME: home}
        mounts = [Mount(source=str(at), target=to, writable=True) for to, at in writable.items()]
        job = _Job(
            build=build,
            entry=entry,
            mounts=[*mounts, *([Mount(source=str(base), target=ROOT)] if base else [])],
            rebuild=BuildReport.read(base).local if base else (),
            progress=BuildProgress(run.secrets.values()),
            activation=BuildReport.read(base).activation if base else None,
        )
        async with self._package_cache(build, family, entry) as (kept, used):
            # A package that is copied is in both directories, so each may reach the limit.
            with kernel_limit(kept, entry, 2 * max_bytes), _cache_moved(kept, entry):
                await self.plan(run, changed(build.request, source=str(source), home=str(home)))
                async with self._owned_by_build(run, entry):
                    report = await self._install_within_limits(job, used)
        changed(report, code_digest=build.code_digest).write(entry)
        for path in (home, entry.with_name("source")):
            await asyncio.to_thread(remove_tree, str(path))

    @asynccontextmanager
    async def _owned_by_build(self, run: StagingContext, entry: Path) -> AsyncIterator[None]:
        """Without a sandbox, lend an entry to the run's user ID, which other users get later."""
        helper = self._sandbox.helper_uid
        if not self._sandbox.unavailable or helper is None or run.uid is None:
            yield
            return
        try:
            await asyncio.to_thread(change_owner, entry, helper, run.uid)
            yield
        finally:
            await asyncio.to_thread(change_owner, entry, run.uid, helper)

    async def _install_within_limits(self, job: _Job, used: int) -> BuildReport:
        run = job.build.run
        max_bytes, limit_text = build_size_limit(run.command.disk, self._settings.max_bytes)
        is_new_conda = job.build.request.python.is_conda and not job.rebuild
        work = asyncio.create_task(self._install_conda(job) if is_new_conda else self._install(job))

        def measure() -> int:
            cache = job.entry / _CACHE
            # After a successful build, the commit measures and bounds the cache.
            has_succeeded = work.done() and not work.cancelled() and not work.exception()
            added = 0 if has_succeeded else scan_tree(cache, used + max_bytes).size - used
            # The entry's parent also has the build's /tmp and its changes to the image.
            written = max(added, scan_tree(job.entry.parent, max_bytes, skip=str(cache)).size)
            run.progress(
                StagingProgress(
                    ProgressStep.BUILDING, "run.python", written, detail=job.progress.text()
                )
            )
            return written

        return await with_size_limit(
            work,
            measure,
            run,
            "run.python: building the environment",
            max_bytes=max_bytes,
            cache_bytes=self._cache.max_bytes,
            limit_text=limit_text,
        )

    async def _install_conda(self, job: _Job) -> BuildReport:
        """Create a conda environment, and install its `pip` section into it."""
        await self._create_conda(job)
        activation = await self._activate_conda(job)
        job = replace(job, activation=activation)
        report = BuildReport(local=(), dependencies="", has_generated=False, activation=activation)
        if job.build.plan.commands and activation.python_version >= _MIN_PYTHON:
            job.progress.begin("resolving pip packages")
            report = await self._install(job)
        elif job.build.plan.commands:
            await self._install_with_pip(job)
        if activation.python_version >= (3, 5):
            job.progress.begin("compiling packages")
            workers = f"-j{build_limits(job.build.run).workers}"
            library = "{}/lib/python{}.{}".format(VENV, *activation.python_version)
            # It fails for modules with invalid syntax, which many packages have as test data.
            await self._run(
                job, (f"{VENV}/bin/python", "-Im", "compileall", "-qq", workers, library), {}
            )
        return report

    async def _create_conda(self, job: _Job) -> None:
        build = job.build
        server = conda.channel_server(build.variables, self._sandbox.variables())
        create = [_MICROMAMBA, "create", "--yes", "--no-rc", f"--file={BUILD_HOME}/conda.yml"]
        create += [f"--prefix={VENV}", f"--channel-alias={server}", "--always-copy", "--no-pyc"]
        env = {
            "CONDA_PKGS_DIRS": f"{job.cache}/{conda.cache_name(server, *build.plan.origins)}",
            "MAMBA_ROOT_PREFIX": conda.ROOT_PREFIX,
            "MAMBA_EXTRACT_THREADS": str(build_limits(build.run).workers),
            "MAMBA_USE_LOCKFILES": "false",
            "MAMBA_SSL_VERIFY": self._environment(build, has_ca=True)["SSL_CERT_FILE"],
        }
        if constraints := conda_constraints(build.request.pin):
            env["MAMBA_PINNED_PACKAGES"] = ",".join(constraints)
            create.append("--repodata-ttl=0")  # The pinned versions may be newer than its cache.
        job.progress.begin("downloading and installing conda packages")
        result = await self._run(job, create, env)
        if result.code:
            await self._raise_failure(build, "micromamba", result)

    async def _activate_conda(self, job: _Job) -> conda.Activation:
        declared = job.build.plan.conda_variables
        # The result is stored, so it must contain no secret and no directory of the build.
        job = replace(job, build=replace(job.build, variables={}))
        env = dict.fromkeys(("HOME", "TMPDIR"), INSIDE.scratch)
        env |= {"MAMBA_ROOT_PREFIX": conda.ROOT_PREFIX, "CONDA_SHLVL": "0", **declared}
        shell = ("/bin/sh", "-c", 'exec "$(command -v bash || echo sh)" -c "$0" "$@"')
        result = await self._run(job, (*shell, conda.ACTIVATE, _MICROMAMBA, VENV), env)
        if result.code:
            await self._raise_failure(job.build, "activation", result)
        return conda.parse_activation(result.stdout, declared)

    async def _install_with_pip(self, job: _Job) -> None:
        """Install requirements with the pip of a conda environment that is too old for uv."""
        plan = job.build.plan
        if plan.is_local:
            problem = "local paths need Python 3.8; use PYTHONPATH in run.env instead"
            raise invalid("run.python", problem)
        arguments = [*as_pip_arguments(plan.commands[0]), *self.sources(job.build)[0]]
        result = await self._run(job, (f"{VENV}/bin/python", "-m", *arguments), {})
        if result.code:
            await self._raise_failure(job.build, "pip", result)

    async def _raise_failure(self, build: PythonBuild, step: str, result: HelperResult) -> NoReturn:
        """Raise the error of a conda build. As in `_install`, only a real outage earns a retry."""
        message = conda.without_noise(error_output(result))
        text = f"run.python: {step} failed: {_shortened(message)}"
        if await self._is_source_down(build, message):
            raise error(Reason.UNREACHABLE, text, remedy=self._sandbox.settings.egress_remedy)
        if self._is_offline(build):
            text += "\nThe task has no network, so conda reaches only the site's mirror."
        raise error(Reason.INVALID_FIELD, text)

    async def _install(self, job: _Job) -> BuildReport:
        """Run uv. Only an outage that the node itself has seen gives the run another attempt."""
        build = job.build
        # A short outage is over before it can be seen, so uv gets a second try.
        for _ in range(2):
            result = await self._try_install(job)
            if not result.code:
                report = await asyncio.to_thread(_report_of, result, build.run)
                return changed(report, activation=job.activation)
            message = _uv_message(error_output(result))
            if not outage.is_network_error(message):
                if job.refreshes or not build.request.pin:
                    break
                job = replace(job, refreshes=True)
                continue
            if await self._is_source_down(build, message):
                text = f"run.python: uv failed: {_shortened(message)}"
                raise error(Reason.UNREACHABLE, text, remedy=self._sandbox.settings.egress_remedy)
        text = f"run.python: uv failed: {_shortened(message)}"
        if outage.is_network_error(message) and self._is_offline(build):
            text += "\nThe task has no network, so its build reaches only the node's package index."
        elif mirror := server_of(self._sandbox.site.mirrors.get(PACKAGES, "")):
            text += (
                f"\nThis site replaces PyPI with a mirror ({mirror.host or mirror.network}). If it "
                "lacks a package, ask its operator, name another index, or use another region."
            )
        raise error(Reason.INVALID_FIELD, "\n".join([text, *remedies_for(message)]))

    async def _is_source_down(self, build: PythonBuild, message: str) -> bool:
        """Request the URL that uv's message names, if it is one of the build's sources."""
        sandbox = self._sandbox
        options, variables = self.sources(build)
        sources = [*options, *variables.values(), *build.variables.values()]
        sources += sandbox.variables().values()
        has_index = build.plan.has_index or "--no-index" in options
        if not has_index and _INDEX_VARIABLES.isdisjoint({*variables, *sandbox.variables()}):
            sources += PYPI_SERVERS
        if build.request.python.is_conda:
            sources.append(conda.channel_server(build.variables, sandbox.variables()))
        if build.request.python.version or build.plan.project:
            sources += _INTERPRETER_SOURCES
        origins = outage.origins_in(" ".join(sources)).union(build.plan.origins)
        if not (url := outage.failed_url(message, origins)):
            return False
        servers = offline_servers(sandbox, build.run.command)
        if servers is not None and server_of(url) not in servers:
            return False  # The request itself could carry the task's data out.
        argv, limits = (*_PROBE, url), build_limits(build.run)
        if sandbox.unavailable:
            result = await sandbox.run_process(
                argv, limits=limits, env=self._operator_variables(build)
            )
        else:
            ca = system_ca_file()
            mounts = [Mount(source=ca, target=f"{TOOLS}/ca.pem")] if ca else []
            env = {"SSL_CERT_FILE": f"{TOOLS}/ca.pem"} | self._operator_variables(build)
            result = await sandbox.run_helper(argv, limits=limits, mounts=mounts, env=env)
        return result.code == probe.DOWN

    async def _try_install(self, job: _Job) -> HelperResult:
        if job.rebuild or job.activation:
            return await self._install_packages(job)
        plan = job.build.plan
        version = job.build.request.python.version
        options = ["--python", version] if version else []
        options += ["--directory", plan.project] if plan.project else _NO_PROJECT
        # What the cache knows about interpreters may be from another image.
        argv = (_UV, "venv", "--clear", "--no-cache", *options, VENV)
        created = await self._run(job, argv, {"UV_PYTHON_CACHE_DIR": f"{job.cache}/python"})
        if created.code:
            return created
        result = await self._install_packages(job)
        return HelperResult(result.code, result.stdout, created.stderr + result.stderr)

    async def _install_packages(self, job: _Job) -> HelperResult:
        # Without a sandbox, a task could write to the cache through a link. It can also add
        # bytecode itself. A project layer has no file that another entry could share.
        has_links = not self._sandbox.unavailable and not job.rebuild
        request = {
            "toolchain": _toolchain(job.build),
            "compile_workers": build_limits(job.build.run).workers if has_links else 0,
            "uv": _UV,
            "commands": self._commands(job),
            "inherit": job.build.image is not None and job.activation is None,
            "rebuild": job.rebuild,
            "reported_packages": ANY_MARKER,
            "layer": LAYER if job.rebuild else LAYER.replace(LOCAL, ROOT),
            "layer_in_run": LAYER.removeprefix(INSIDE.root),
        }
        python = f"{VENV}/bin/python"
        install = (python, "-I", f"{TOOLS}/install_packages.py")
        env = {
            "UV_PYTHON": python,
            "UV_CACHE_DIR": f"{job.cache}/uv",
            "UV_LINK_MODE": "hardlink" if has_links else "copy",
        }
        if self._sandbox.unavailable and job.build.run.uid is not None:
            env["UV_COMPILE_BYTECODE"] = "1"  # The task will not own its environment.
        return await self._run(job, install, env, json.dumps(request))

    def _commands(self, job: _Job) -> list[tuple[list[str], dict[str, str]]]:
        """Return the arguments and the variables of each call of uv. An empty variable is unset."""
        plan = job.build.plan
        options, variables = self.sources(job.build)
        env = dict.fromkeys(_INDEX_VARIABLES, "") | variables
        if job.rebuild:
            local = ("--prefix", LAYER, "-r", f"{BUILD_HOME}/local.txt")
            return [([*plan.rebuild, *local, *options], env)]
        refresh = ["--refresh"] if job.refreshes else []
        commands = [([*arguments, *options, *refresh], env) for arguments in plan.commands]
        if plan.export:
            # uv calls a lock outdated if one of its indexes is not configured. So the operator's
            # index goes before PyPI here, and does not replace it.
            indexes = [env.get("UV_EXTRA_INDEX_URL", ""), env["UV_DEFAULT_INDEX"]]
            extra = " ".join(filter(None, [*indexes, *plan.lock_indexes]))
            env = env | {"UV_DEFAULT_INDEX": "", "UV_EXTRA_INDEX_URL": extra}
            options = ["--offline" if each == "--no-index" else each for each in options]
            commands.insert(0, ([*plan.export, *options], env))
        return commands

    async def _run(
        self, job: _Job, argv: Sequence[str], env: Mapping[str, str], stdin: str = ""
    ) -> HelperResult:
        build = job.build
        image = build.image
        tools = {
            "uv": uv.find_uv_bin(),
            "install_packages.py": str(Path(__file__).with_name("install_packages.py")),
            # An image may have no certificates, or lack the CA of the operator's index.
            "ca.pem": system_ca_file(),
            "wheels": self._settings.wheel_dir,
            "micromamba": program("micromamba") if build.request.python.is_conda else "",
        }
        mounts = [Mount(source=at, target=f"{TOOLS}/{name}") for name, at in tools.items() if at]
        mounts += job.mounts
        env = {**self._environment(build, has_ca=bool(tools["ca.pem"])), **env}
        if job.activation:  # Source packages are built with the environment's compilers.
            env = {**env, **job.activation.variables, **build.variables}
            env["PATH"] = ":".join((*job.activation.path, env.get("PATH", SYSTEM_PATH)))
        max_bytes, _ = build_size_limit(build.run.command.disk, self._settings.max_bytes)
        limits = changed(build_limits(build.run), disk_bytes=max_bytes)
        policy = await egress_policy(self._sandbox, build.run.command)
        try:
            if self._sandbox.unavailable:
                on_host = _host_paths(mounts)
                return await self._sandbox.run_process(
                    [on_host(each) for each in argv],
                    limits=limits,
                    env={name: on_host(value) for name, value in env.items()},
                    cwd=on_host(INSIDE.work),
                    stdin=on_host(stdin).encode(),
                    on_line=job.progress.on_line,
                    uid=build.run.uid,
                )
            return await self._sandbox.run_helper(
                argv,
                limits=limits,
                mounts=mounts,
                env=env,
                cwd=INSIDE.work,
                stdin=stdin.encode(),
                rootfs=image.rootfs if image else None,
                policy=policy,
                on_line=job.progress.on_line,
                parent=job.entry.parent,
            )
        except OSError as exc:
            if image is None:
                raise
            # The image may be the cause, so this must not count against the node.
            message = f"run.python: the build did not start: {exc.strerror}"
            raise error(Reason.UNREACHABLE, message) from None

    def _operator_variables(self, build: PythonBuild) -> dict[str, str]:
        """Return them without uv's index, which `sources` chooses."""
        env = site_variables(self._sandbox, build.run.command)
        return env | dict.fromkeys(_INDEX_VARIABLES & env.keys(), "")

    def _is_offline(self, build: PythonBuild) -> bool:
        return offline_servers(self._sandbox, build.run.command) is not None

    def sources(self, build: PythonBuild) -> tuple[list[str], dict[str, str]]:
        """Return uv's options and variables for the operator's index and wheel directory.

        uv ignores pip's variables, so they are translated. The task's replace the operator's. URLs
        are passed as variables, because they may have passwords.
        """
        settings, env = self._settings, self._sandbox.variables()
        links = [f"{TOOLS}/wheels"] if settings.wheel_dir else env.get("PIP_FIND_LINKS", "").split()
        options = [f"--find-links={each}" for each in links]
        options += [
            f"--find-links={each}" for each in build.variables.get("PIP_FIND_LINKS", "").split()
        ]
        own = _uv_variables(build.variables)
        variables = _uv_variables(env) | own
        if build.plan.has_index:
            variables.pop("UV_DEFAULT_INDEX", None)
        elif "UV_DEFAULT_INDEX" not in own and env.get("PIP_NO_INDEX"):
            options.append("--no-index")
        return options, variables

    def _environment(self, build: PythonBuild, *, has_ca: bool) -> dict[str, str]:
        base = build.image.env if build.image else {"PATH": self._host_path}
        return {
            **{name: value for name, value in base.items() if not name.startswith("UV_")},
            **({"SSL_CERT_FILE": f"{TOOLS}/ca.pem"} if has_ca else {}),
            **dict.fromkeys(WORKER_VARIABLES, str(build_limits(build.run).workers)),
            **self._operator_variables(build),
            **self.sources(build)[1],
            **build.variables,
            "HOME": BUILD_HOME,
            "TMPDIR": BUILD_HOME,
            "NO_COLOR": "1",
            "UV_NO_WRAP": "1",
            "UV_PYTHON_INSTALL_DIR": f"{ROOT}/interpreters",
        }


@contextmanager
def _cache_moved(kept: Path, entry: Path) -> Iterator[None]:
    """Have the package cache in the entry during a build. Hard links cannot cross mounts."""
    with suppress(FileNotFoundError):
        (kept / _CACHE).rename(entry / _CACHE)
    try:
        yield
    finally:
        with suppress(OSError):  # The build has deleted or locked it. The next one starts empty.
            (entry / _CACHE).rename(kept / _CACHE)


def _toolchain(build: PythonBuild) -> str:
    """Return a digest of what a compiled package depends on, and uv's cache does not consider."""
    conda_files = build.code_digest if build.request.python.is_conda else ""
    return hashlib.sha256(repr((build.platform, build.variables, conda_files)).encode()).hexdigest()


def _uv_variables(env: Mapping[str, str]) -> dict[str, str]:
    variables = {new: env[old] for old, new in _PIP_VARIABLES.items() if old in env}
    return variables | {name: env[name] for name in _PIP_VARIABLES.values() if name in env}


def _host_paths(mounts: Sequence[Mount]) -> Callable[[str], str]:
    """Return a function that puts the host's path in place of each mount in a text."""
    sources = {mount.target: mount.source for mount in mounts}
    return partial(re.compile("|".join(map(re.escape, sources))).sub, lambda m: sources[m[0]])


def _report_of(result: HelperResult, run: StagingContext) -> BuildReport:
    line = result.stdout[-_MAX_REPORT_BYTES:].rpartition(b"\n")[2]
    try:
        report: BuildReport = msgspec.json.decode(line, type=BuildReport)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise invalid("run.python", "the build ended without a valid list of packages") from None
    output = result.stderr.decode(errors="replace")
    return changed(report, warnings=warnings_in(output, run.secrets.values()))


def build_limits(run: StagingContext) -> HelperLimits:
    """Return the limits of the helpers that prepare a run's environment."""
    is_small = run.command.memory < Resources().filled().memory
    min_bytes = MIN_BUILD_BYTES if is_small else DEFAULT_BUILD_MEMORY_BYTES
    return HelperLimits.of(run.command, "run.python", min_bytes)


def offline_servers(sandbox: Sandbox, command: StartRun) -> list[EgressRule] | None:
    """Return the servers that a build may reach if its task has no network, or else None."""
    if NO_NETWORK not in (command.execution.network, sandbox.settings.network):
        return None
    return index_servers(sandbox.variables())


def site_variables(sandbox: Sandbox, command: StartRun) -> dict[str, str]:
    """Return the operator's variables for a build."""
    scope = "" if offline_servers(sandbox, command) is None else INDEX_ONLY
    return sandbox.variables(proxy_user(command) + scope)


async def egress_policy(sandbox: Sandbox, command: StartRun) -> EgressPolicy | None:
    """Return the policy of a build, or None for that of its project."""
    servers = offline_servers(sandbox, command)
    return None if servers is None else await sandbox.policy_for(servers, project_of(command.task))


def _uv_message(output: str) -> str:
    """Return uv's message, which starts at its first error marker."""
    start = re.search("^(error:| *\u00d7)", output, re.MULTILINE)
    return _shortened(output[start.start() if start else 0 :].strip(), 16 << 10)


def _shortened(text: str, max_chars: int = _MAX_MESSAGE_CHARS) -> str:
    if len(text) <= max_chars:
        return text
    return f"{text[: max_chars // 3]}\n[...]\n{text[-2 * max_chars // 3 :]}"
