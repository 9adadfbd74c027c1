"""Build the Python environment of a run with uv (docs/environments.md).

Installing a package can run the task's code. The build therefore runs in the sandbox, has its own
download cache, and its result is used only by the same project. The agent does not open any path
in the result. A node without a sandbox builds only if its tasks have the agent's user anyway.
"""

import asyncio
import hashlib
import json
import os
import re
import shutil
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import uv

from edge_agent.domain.settings import PythonSettings
from edge_agent.sandbox.image import resolve
from edge_agent.sandbox.runtime import HelperResult, Sandbox, run_process
from edge_agent.software.limits import error_output, with_size_limit
from edge_agent.software.requirements import INLINE, BuildPlan, plan_build
from edge_agent.staging.directory_cache import DirectoryCache
from edge_agent.staging.steps import Image, Mount, Prepared, StagingContext
from edge_agent.staging.tree_pool import remove_tree
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.inputs import VARIABLE
from intertie.model.spec import PythonSpec
from intertie.model.units import format_millis
from intertie.model.variables import expand_variables
from intertie.values import changed

ROOT = "/intertie/python"
VENV = f"{ROOT}/venv"
_BUILD = f"{ROOT}/build"
_TOOLS = "/intertie/tools"
SETUP_SCRIPT = f"{_TOOLS}/setup_venv.py"
SETUP_VENV = "/intertie/scratch/.venv"
_WORK = "/intertie/work"
_ADD_PATH = "import os, sys; sys.path.append(os.environ.get('INTERTIE_WORK_DIR', '.') + {!r})"
_GLIBC_LOADERS = ("/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1")
_PIP_VARIABLES = {
    "PIP_INDEX_URL": "UV_INDEX_URL",
    "PIP_EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL",
    "PIP_TRUSTED_HOST": "UV_INSECURE_HOST",
    "PIP_DEFAULT_TIMEOUT": "UV_HTTP_TIMEOUT",
}
_MAX_INPUT_BYTES = 32 << 20
_MAX_MESSAGE_CHARS = 1_500
_NETWORK_ERROR = re.compile(r"error sending request|Request failed after|server error|timed out")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Build:
    run: StagingContext
    python: PythonSpec
    plan: BuildPlan
    image: Image | None
    variables: Mapping[str, str]


class PythonStep:
    """The staging step for `run.python`. `host_path` is the PATH of tasks without an image."""

    def __init__(
        self, settings: PythonSettings, sandbox: Sandbox, cache: DirectoryCache, host_path: str
    ) -> None:
        self._settings = settings
        self._sandbox = sandbox
        self._cache = cache
        self._host_path = host_path

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Build the environment unless it is cached, and put it first in PATH."""
        execution = run.command.execution
        if execution.python is not None:
            prepared = await self._add_environment(run, execution.python, prepared)
        if execution.setup and not self._sandbox.unavailable:
            is_writable = prepared.image is not None and execution.python is None
            prepared = self._allow_pip(prepared, is_writable=is_writable)
        return prepared

    def _allow_pip(self, prepared: Prepared, *, is_writable: bool) -> Prepared:
        """Give pip in `run.setup` the operator's packages, and a place that it can write to."""
        settings = self._settings
        mounts, env, path = list(prepared.mounts), dict(prepared.env), prepared.path
        if settings.wheel_dir:
            mounts.append(Mount(source=settings.wheel_dir, target=f"{_TOOLS}/wheels"))
            env["PIP_FIND_LINKS"] = f"{_TOOLS}/wheels"
        if settings.index_url == "none":
            env["PIP_NO_INDEX"] = "1"
        elif settings.index_url:
            env["PIP_INDEX_URL"] = settings.index_url
        if not is_writable:
            script = Path(__file__).with_name("setup_venv.py")
            mounts.append(Mount(source=str(script), target=SETUP_SCRIPT))
            env["VIRTUAL_ENV"], path = SETUP_VENV, (f"{SETUP_VENV}/bin", *path)
        return changed(prepared, mounts=tuple(mounts), env=env, path=path)

    async def _add_environment(
        self, run: StagingContext, python: PythonSpec, prepared: Prepared
    ) -> Prepared:
        build, identity = await asyncio.to_thread(self._describe, run, python, prepared.image)
        entry = await self._cache.get(run, "run.python", identity, partial(self._build, build))
        venv = f"{entry}/venv" if self._sandbox.unavailable else VENV
        return changed(
            prepared,
            mounts=(*prepared.mounts, Mount(source=str(entry), target=ROOT)),
            env={**prepared.env, "VIRTUAL_ENV": venv},
            path=(f"{venv}/bin", *prepared.path),
        )

    def _describe(
        self, run: StagingContext, python: PythonSpec, image: Image | None
    ) -> tuple[_Build, list[str]]:
        """Plan the build, and list everything that determines its result. Blocks."""
        work, env = Path(run.directories.work), run.command.execution.env
        inputs = [work / path for name, path in env.items() if name.startswith(VARIABLE)]
        files = _list_files(work, inputs)
        if python.file and python.file not in files:
            raise invalid("run.python.file", f"{python.file} is not in the work directory")
        if image and not any(resolve(image.rootfs, path).is_file() for path in _GLIBC_LOADERS):
            raise invalid("run.python", "needs glibc, which the image lacks; use a Debian variant")
        plan = plan_build(python, files, lambda path: _read(work, path))
        known = {**expand_variables(env, run.secrets), **run.secrets}
        variables = {name: known[name] for name in plan.variables if name in known}
        wheels = self._settings.wheel_dir
        identity = [
            *("python", repr(python), repr(variables), repr(self._sources(plan))),
            image.digest if image else self._host_python(),
            *(f"{path}={_digest(work / path)}" for path in plan.files),
            *sorted(os.listdir(wheels) if wheels else ()),  # noqa: PTH208 - only names are needed
        ]
        return _Build(run=run, python=python, plan=plan, image=image, variables=variables), identity

    def _host_python(self) -> str:
        """An environment links to its interpreter, so it is invalid when that is replaced."""
        path = shutil.which("python3", path=self._host_path)
        return f"{Path(path).resolve()} {Path(path).stat().st_mtime_ns}" if path else ""

    async def _build(self, build: _Build, entry: Path) -> None:
        settings = self._settings
        await asyncio.to_thread(self._copy_inputs, build, entry / "build")
        try:
            async with asyncio.timeout(settings.timeout_ms / 1000):
                await with_size_limit(
                    self._install(build, entry),
                    entry,
                    build.run,
                    "run.python: building the environment",
                    max_bytes=settings.max_bytes,
                    cache_bytes=self._cache.max_bytes,
                )
        except TimeoutError:
            limit = format_millis(settings.timeout_ms)
            raise invalid(
                "run.python", f"the build exceeded this node's limit of {limit}"
            ) from None
        await asyncio.to_thread(remove_tree, str(entry / "build"))

    def _copy_inputs(self, build: _Build, directory: Path) -> None:
        source = directory / "source"
        for path in (source, directory / "home"):
            path.mkdir(parents=True)
        for name in build.plan.files:
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(
                Path(build.run.directories.work, name), source / name, follow_symlinks=False
            )
        (source / INLINE).unlink(missing_ok=True)  # The task's file of that name may be a link.
        (source / INLINE).write_text("\n".join(build.python.requirements), encoding="utf-8")
        if (uid := self._sandbox.helper_uid) is not None:
            for path in (directory, *directory.rglob("*")):
                os.lchown(path, uid, uid)

    async def _install(self, build: _Build, entry: Path) -> None:
        plan, program, version = build.plan, f"{_TOOLS}/uv", build.python.version
        options = ("--python", version) if version else ()
        create = (program, "venv", "--directory", plan.project or ".", *options, VENV)
        await self._run(build, entry, create, {})
        project = os.path.normpath(f"{_WORK}/{plan.project}")
        sources, source_dirs = self._sources(plan)[0], [project, f"{project}/src"]
        if self._sandbox.unavailable:  # The work directory then differs between runs.
            source_dirs = [_ADD_PATH.format(path.removeprefix(_WORK)) for path in source_dirs]
        request = {
            "commands": [(program, *arguments, *sources) for arguments in plan.commands],
            "inherit": build.image is not None,
            "source_dirs": source_dirs if plan.project else [],
        }
        python = f"{VENV}/bin/python"
        install = (python, "-I", f"{_TOOLS}/install_packages.py", json.dumps(request))
        await self._run(build, entry, install, {"UV_PYTHON": python})

    async def _run(
        self, build: _Build, entry: Path, argv: Sequence[str], env: Mapping[str, str]
    ) -> None:
        image = build.image
        tools = {
            "uv": uv.find_uv_bin(),
            "install_packages.py": str(Path(__file__).with_name("install_packages.py")),
            # An image may have no certificates, or lack the CA of the operator's index.
            "ca.pem": ssl.get_default_verify_paths().cafile,
            "wheels": self._settings.wheel_dir,
        }
        mounts = [Mount(source=at, target=f"{_TOOLS}/{name}") for name, at in tools.items() if at]
        mounts.append(Mount(source=str(entry), target=ROOT, writable=True))
        env = {**self._environment(build, has_ca=bool(tools["ca.pem"])), **env}
        cwd, rootfs = f"{_BUILD}/source", image.rootfs if image else None
        try:
            if self._sandbox.unavailable and self._sandbox.helper_uid is None:
                result = await _run_on_host(argv, mounts, env, cwd)
            else:
                result = await self._sandbox.run_helper(
                    argv, mounts=mounts, env=env, cwd=cwd, rootfs=rootfs
                )
        except OSError as exc:
            if image is None:
                raise
            # The image may be the cause, so this must not count against the node.
            message = f"run.python: the build did not start: {exc.strerror}"
            raise error(Reason.UNREACHABLE, message) from None
        if result.code:
            raise _build_error(error_output(result, "run.python: uv"))

    def _sources(self, plan: BuildPlan) -> tuple[list[str], dict[str, str]]:
        """Return uv's options and variables for the operator's index and wheel directory.

        uv ignores pip's variables, so those in `sandbox.env` are translated. URLs are passed as
        variables, because they may have passwords.
        """
        settings, env = self._settings, self._sandbox.settings.env
        links = (
            [f"{_TOOLS}/wheels"] if settings.wheel_dir else env.get("PIP_FIND_LINKS", "").split()
        )
        options = [f"--find-links={each}" for each in links]
        variables = {new: env[old] for old, new in _PIP_VARIABLES.items() if old in env}
        variables |= {name: env[name] for name in _PIP_VARIABLES.values() if name in env}
        if plan.has_index:
            variables.pop("UV_INDEX_URL", None)
        elif settings.index_url == "none" or (env.get("PIP_NO_INDEX") and not settings.index_url):
            options.append("--no-index")
        elif settings.index_url:
            variables["UV_DEFAULT_INDEX"] = settings.index_url
        if not plan.project:  # Requirements files are written for pip, which searches all indexes.
            variables["UV_INDEX_STRATEGY"] = "unsafe-first-match"
        return options, variables

    def _environment(self, build: _Build, *, has_ca: bool) -> dict[str, str]:
        base = build.image.env if build.image else {"PATH": self._host_path}
        return {
            **{name: value for name, value in base.items() if not name.startswith("UV_")},
            **({"SSL_CERT_FILE": f"{_TOOLS}/ca.pem"} if has_ca else {}),
            **self._sandbox.settings.env,
            **self._sources(build.plan)[1],
            **build.variables,
            "HOME": f"{_BUILD}/home",
            "TMPDIR": f"{_BUILD}/home",
            "NO_COLOR": "1",
            "UV_CACHE_DIR": f"{_BUILD}/cache",  # On the same mount, so that uv can use hard links.
            "UV_NO_WRAP": "1",
            "UV_PYTHON_INSTALL_DIR": f"{ROOT}/interpreters",
        }


async def _run_on_host(
    argv: Sequence[str], mounts: Sequence[Mount], env: Mapping[str, str], cwd: str
) -> HelperResult:
    """Run a step of the build without a sandbox, with the host's path in place of each mount."""
    sources = {mount.target: mount.source for mount in mounts}
    on_host = partial(re.compile("|".join(map(re.escape, sources))).sub, lambda m: sources[m[0]])
    command = ("/bin/sh", "-c", 'cd "$0" && exec "$@"', cwd, *argv)
    variables = {name: on_host(value) for name, value in env.items()}
    return await run_process([on_host(each) for each in command], variables, b"", None)


def _list_files(work: Path, excluded: Sequence[Path]) -> set[str]:
    """Return the relative paths of all files and links, except those of the task's data."""
    return {
        str(path.relative_to(work))
        for directory, directories, files in os.walk(work)
        for path in (Path(directory, name) for name in (*directories, *files))
        if (path.is_symlink() or path.is_file()) and not any(map(path.is_relative_to, excluded))
    }


def _read(work: Path, name: str) -> str:
    path = work / name
    if path.is_symlink() or path.stat().st_size > _MAX_INPUT_BYTES:
        raise invalid("run.python", f"{name} must be a regular file of at most 32 MiB")
    return path.read_text(encoding="utf-8", errors="replace")


def _digest(path: Path) -> str:
    if path.is_symlink():
        return f"link:{path.readlink()}"
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _build_error(output: str) -> IntertieError:
    """Quote uv's message, which starts at its first error marker."""
    start = re.search("^(error:| *\u00d7)", output, re.MULTILINE)
    text = output[start.start() if start else 0 :].strip()
    if len(text) > _MAX_MESSAGE_CHARS:
        text = f"{text[: _MAX_MESSAGE_CHARS // 3]}\n[...]\n{text[-2 * _MAX_MESSAGE_CHARS // 3 :]}"
    reason = Reason.UNREACHABLE if _NETWORK_ERROR.search(text) else Reason.INVALID_FIELD
    return error(reason, f"run.python: uv failed: {text}")
