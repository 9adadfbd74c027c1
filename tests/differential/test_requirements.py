"""Requirements files and projects give the same packages on a node as with pip or `uv run`.

Both sides use the same indexes on the loopback address, with the real build backends.
docs/reference/differences.md lists the deliberate differences.
"""

import asyncio
import hashlib
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import uv

from intertie.base.programs import SYSTEM_PATH
from intertie.errors import CallerError
from intertie.model.spec import PythonSpec
from tests.support.python_builds import BuildNode, build_node, publish_installed, write_files
from tests.support.registry import package_index, write_wheel

LIST_PACKAGES = """python -I -c 'from importlib.metadata import distributions
print(*sorted({f"{each.name}=={each.version}" for each in distributions()}))'"""
REQUIREMENTS = PythonSpec(file="requirements.txt")
PROJECT = PythonSpec(file="pyproject.toml")
LOCKED = PythonSpec(file="uv.lock")


@dataclass(frozen=True)
class _Case:
    """One input. `SERVER` and `ALPHA_HASH` in its texts are replaced.

    Attributes:
        files: The work directory.
        python: The task's `run.python`.
        script: Its output is compared, in addition to the list of packages.
        env: Variables for both sides.
        reference: pip's arguments. Without them, the reference is `uv run`.
        lock: If set, `uv lock` runs first with these options.
        after_lock: Files that are written after that.
        error: If set, both sides must fail, and the node with this message.
    """

    files: Mapping[str, str | bytes]
    python: PythonSpec = PROJECT
    script: str = "true"
    env: Mapping[str, str] = field(default_factory=dict)
    reference: tuple[str, ...] = ()
    lock: tuple[str, ...] = ()
    after_lock: Mapping[str, str] = field(default_factory=dict)
    error: str = ""


def pip(
    text: str | bytes,
    files: Mapping[str, str] | None = None,
    script: str = "true",
    error: str = "",
    **env: str,
) -> _Case:
    work = {"requirements.txt": text, **(files or {})}
    return _Case(work, REQUIREMENTS, script, env, ("-r", "requirements.txt"), error=error)


def backend(package: str, module: str) -> str:
    return f'[build-system]\nrequires = ["{package}"]\nbuild-backend = "{module}"\n'


def project(rest: str, needs: str = '"alpha"') -> dict[str, str]:
    head = '[project]\nname = "app"\nversion = "1"\nreadme = "README.md"\n'
    head += f'requires-python = ">=3.10"\ndependencies = [{needs}]\nscripts.app = "app:main"\n'
    return {**CODE, "pyproject.toml": head + rest}


def below(directory: str, files: Mapping[str, str]) -> dict[str, str]:
    return {f"{directory}/{name}": text for name, text in files.items()}


CODE = {
    "README.md": "An application.",
    "src/app/data.yaml": "no manifest lists this file",
    "src/app/__init__.py": """import pathlib
def main():
    here = pathlib.Path(__file__)
    print(here.with_name("data.yaml").exists(), here.is_relative_to(pathlib.Path.cwd()))""",
}
SETUPTOOLS = backend("setuptools", "setuptools.build_meta")
HATCH = backend("hatchling", "hatchling.build")
POETRY = backend("poetry-core", "poetry.core.masonry.api")
POETRY_1 = """[tool.poetry]
name = "app"
version = "1"
description = ""
authors = []
readme = "README.md"
dependencies = {python = "^3.10", alpha = "^1.0", gamma = {version = "*", optional = true}}
extras.gpu = ["gamma"]
scripts.app = "app:main"
"""
OPTIONAL = """optional-dependencies.gpu = ["gamma"]
[dependency-groups]
dev = ["beta"]
docs = ["delta"]
"""
LIBRARY = {
    "pyproject.toml": f'[project]\nname = "lib"\nversion = "1"\ndependencies = ["gamma"]\n{HATCH}',
    "lib/__init__.py": "",
}
WORKSPACE = project(
    f'{HATCH}[tool.uv]\nworkspace.members = ["libs/*"]\nsources.lib.workspace = true', '"lib"'
) | below("libs/lib", LIBRARY)
EXPLICIT_INDEX = """[tool.uv]
sources.beta.index = "cpu"
index = [{name = "cpu", url = "SERVER/extra", explicit = true}]
"""
EXTENSION = {
    "setup.py": """from setuptools import Extension, setup
setup(name="fast", install_requires=open("needs").readlines(),
      ext_modules=[Extension("fast", ["fast.c"])])""",
    "needs": "alpha<2",
    "fast.c": "int answer(void) { return 42; }",
}
CALL_EXTENSION = """python -c 'import ctypes, importlib.util as u
print(ctypes.CDLL(u.find_spec("fast").origin).answer())'"""
OLD = ("--upgrade-package=alpha==1.0",)
"""Locks a version that a new resolution would not choose."""

CASES = {
    "specifiers": pip("Alpha >=1, !=2.0  # why\n\n# -e .\nbeta~=1.0\n"),
    "markers": pip('alpha; os_name == "posix"\nbeta ; sys_platform == "win32"'),
    "continuation": pip("alpha\\\r\n==1.0\r\n# comment \\\r\nbeta"),
    "utf-16": pip("alpha==1.0\r\n".encode("utf-16")),
    "utf-8-bom": pip("--pre\nalpha".encode("utf-8-sig")),
    "empty": pip("# nothing\n"),
    "includes": pip("-rreq/a.txt", {"req/a.txt": '-r "b c.txt"', "req/b c.txt": "--pre\nalpha"}),
    "remote-include": pip("-r SERVER/remote.txt"),
    "constraints": pip("-c pins.txt\nalpha", {"pins.txt": "alpha<2\nbeta<2"}),
    "pre-and-extra-index": pip("--pre\n--extra-index-url SERVER/extra\nalpha\nbeta\ngamma"),
    "pre-of-one-package": pip("--all-releases alpha\nalpha"),
    "pre-of-a-dependency": pip("edge"),
    "index": pip("-i SERVER/extra\nbeta"),
    "last-index": pip("--extra-index-url SERVER/main\n-i SERVER/no\n-i SERVER/extra\nbeta"),
    "abbreviation": pip("--extra-index SERVER/extra --trusted-host 127.0.0.1\ngamma"),
    "no-index": pip("--no-index\n-f SERVER/extra/beta/\nbeta"),
    "local-links": pip("-r req/a.txt", {"req/a.txt": "-f ../wheels\nvendored"}),
    "local-wheel": pip("wheels/vendored-1.0-py3-none-any.whl"),
    "url": pip("alpha @ SERVER/main/alpha/alpha-1.0-py3-none-any.whl"),
    "variables": pip("-i ${INDEX}\nbeta==${VERSION}", INDEX="SERVER/extra", VERSION="1.5"),
    "pip-variable": pip("beta", PIP_INDEX_URL="SERVER/extra"),
    "sdist": pip("lib"),
    "only-binary": pip("--only-binary alpha,lib\nlib"),
    "only-binary-after-requirement": pip("alpha --only-binary=:all:\nlib"),
    "no-binary-after-requirement": pip("alpha --no-binary alpha", error="No solution"),
    "all-releases-after-requirement": pip("alpha --all-releases=:all:"),
    "option-after-requirement": pip("alpha --pre --no-index"),
    "undeclared-build-dependency": pip(
        "alpha\n./ext", {"ext/setup.py": "import alpha"}, error="run.python to run.build"
    ),
    "no-binary": pip("--no-binary alpha\nalpha", error="No solution"),
    "hashes": pip("alpha==1.0 \\\n  --hash=sha256:ALPHA_HASH"),
    "wrong-hash": pip("beta==1.0 --hash sha256:ALPHA_HASH", error="Hash mismatch"),
    "missing-hash": pip("alpha==1.0 --hash=sha256:ALPHA_HASH\nbeta==1.0", error="hash"),
    "conflict": pip("edge\nalpha<2", error="No solution"),
    "git": pip("lib @ git+SERVER/lib/.git@v1"),
    "editable-git": pip("-e git+SERVER/lib/.git@v1#egg=lib"),
    "editable": pip("-e .[gpu]", project(OPTIONAL + SETUPTOOLS), "app"),
    "not-editable": pip(".", project(SETUPTOOLS), "app"),
    "subdirectory": pip('-e "my app"', below("my app", project(HATCH)), "app"),
    "config-settings": pip("-e . -C editable_mode=strict", project(SETUPTOOLS), "app"),
    "extension": pip("-e .", EXTENSION, CALL_EXTENSION),
    "poetry-1": _Case(
        {**CODE, "pyproject.toml": POETRY_1 + POETRY},
        PythonSpec(file="pyproject.toml", extras=("gpu",)),
        "app",
        reference=("-e", ".[gpu]"),
    ),
    "poetry-2": _Case(project(POETRY), script="app"),
    "hatch": _Case(project(OPTIONAL + HATCH), script="app"),
    "uv-build": _Case(project(backend("uv_build", "uv_build")), script="app"),
    "no-package": _Case(project(OPTIONAL)),
    "extras-and-groups": _Case(
        project(OPTIONAL), PythonSpec(file="pyproject.toml", extras=("gpu",), groups=("docs",))
    ),
    "unknown-extra": _Case(
        project(OPTIONAL), PythonSpec(file="pyproject.toml", extras=("tpu",)), error="tpu"
    ),
    "default-groups": _Case(project(f'{OPTIONAL}[tool.uv]\ndefault-groups = ["docs"]')),
    "dev-dependencies": _Case(project('[tool.uv]\ndev-dependencies = ["beta"]')),
    "overrides": _Case(
        below("a", project('[tool.uv]\noverride-dependencies = ["alpha==1.0"]', '"edge"')),
        PythonSpec(file="a/pyproject.toml"),
    ),
    "explicit-index": _Case(project(EXPLICIT_INDEX, '"beta", "gamma"')),
    "workspace": _Case(WORKSPACE, script="app"),
    "lock": _Case(
        project(OPTIONAL + HATCH),
        PythonSpec(file="uv.lock", extras=("gpu",), groups=("docs",)),
        "app",
        lock=OLD,
    ),
    "lock-beside-project": _Case(project(""), lock=OLD),
    "lock-explicit-index": _Case(project(EXPLICIT_INDEX, '"alpha", "beta"'), LOCKED, lock=OLD),
    "lock-overrides": _Case(
        project('[tool.uv]\noverride-dependencies = ["alpha>=1"]'), LOCKED, lock=OLD
    ),
    "lock-git": _Case(project("", '"lib @ git+SERVER/lib/.git@v1"'), LOCKED, lock=OLD),
    "lock-workspace": _Case(WORKSPACE, LOCKED, "app", lock=OLD),
    "lock-member": _Case(WORKSPACE, PythonSpec(file="libs/lib/pyproject.toml"), lock=OLD),
    "lock-outdated": _Case(
        project(""), LOCKED, lock=OLD, after_lock=project("", '"beta"'), error="run `uv lock`"
    ),
}
WARNED = ("option-after-requirement", "editable-git", "dev-dependencies")
FAST = ("pre-and-extra-index", "lock-beside-project", "lock-outdated")


@pytest.fixture(scope="module")
def replacements(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, str]]:
    """Serve two indexes and a git repository, and yield the values of the placeholders."""
    root = tmp_path_factory.mktemp("server")
    for path, versions in {
        "main/alpha": ("1.0", "2.0", "3.0rc1"),
        "main/beta": ("1.0", "2.0"),
        "main/gamma": ("1.0",),
        "main/delta": ("1.0",),
        "main/edge": ("1.0",),
        "main/lib": ("0.5",),
        "extra/beta": ("1.5",),
        "extra/gamma": ("1.5",),
    }.items():
        (root / path).mkdir(parents=True)
        for version in versions:
            requires = ["alpha>=3.0rc1"] if path == "main/edge" else []
            write_wheel(root / path, Path(path).name, version, requires)
    for name in ("setuptools", "hatchling", "editables", "poetry-core"):
        publish_installed(root / "main", name)
    write_files(root, {"remote.txt": "beta<2", **below("lib", LIBRARY)})
    shutil.make_archive(str(root / "main/lib/lib-1"), "gztar", root, "lib")
    commit = "git init; git add .; git -c user.name=a -c user.email=a@b commit -m a; git tag v1"
    run(root / "lib", {}, "sh", "-ec", f"{commit}; git update-server-info")
    wheel = (root / "main/alpha/alpha-1.0-py3-none-any.whl").read_bytes()
    with package_index(root) as url:
        yield {"SERVER": url, "ALPHA_HASH": hashlib.sha256(wheel).hexdigest()}


@pytest.fixture
def node(replacements: Mapping[str, str]) -> Iterator[BuildNode]:
    with build_node(f"{replacements['SERVER']}/main") as node:
        yield node


def run(directory: Path, env: Mapping[str, str], *argv: str) -> str:
    env = {"PATH": SYSTEM_PATH, **env}
    return subprocess.check_output(argv, cwd=directory, env=env, text=True)


def run_reference(case: _Case, work: Path, env: Mapping[str, str], script: str) -> str:
    if case.reference:
        venv = work.with_name("venv")
        run(work, env, uv.find_uv_bin(), "venv", "--no-project", str(venv))
        run(work, env, sys.executable, "-m", "pip", f"--python={venv}", "install", *case.reference)
        return run(work, {"PATH": f"{venv}/bin:{SYSTEM_PATH}"}, "sh", "-ec", script)
    options = [f"--project={Path(case.python.file).parent}", *(["--locked"] if case.lock else [])]
    options += [f"--extra={each}" for each in case.python.extras]
    options += [f"--group={each}" for each in case.python.groups]
    return run(work, env, uv.find_uv_bin(), "run", *options, "sh", "-ec", script)


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in FAST else pytest.mark.heavy) for name in CASES]
)
async def test_the_same_result_as_the_original_tool(
    name: str, node: BuildNode, replacements: Mapping[str, str], tmp_path: Path
) -> None:
    def filled(text: str) -> str:
        for placeholder, value in replacements.items():
            text = text.replace(placeholder, value)
        return text

    case = CASES[name]
    work = tmp_path / "work"
    index = filled("SERVER/main")
    own = {name: filled(value) for name, value in case.env.items()}
    env = {"HOME": str(tmp_path), "PIP_INDEX_URL": index, "UV_DEFAULT_INDEX": index, **own}
    env |= {"PIP_CONFIG_FILE": "/dev/null", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    write_files(work, {k: filled(v) if isinstance(v, str) else v for k, v in case.files.items()})
    (work / "wheels").mkdir()
    write_wheel(work / "wheels", "vendored")
    if case.lock:
        await asyncio.to_thread(run, work, env, uv.find_uv_bin(), "lock", *case.lock)
        write_files(work, case.after_lock)
    paths = filter(Path.is_file, work.rglob("*"))
    files = {str(path.relative_to(work)): path.read_bytes() for path in paths}
    script = f"{LIST_PACKAGES}; {case.script}"

    if case.error:
        with pytest.raises(subprocess.CalledProcessError):
            await asyncio.to_thread(run_reference, case, work, env, script)
        with pytest.raises(CallerError, match=case.error):
            await node.build(case.python, files, own)
        return
    expected = await asyncio.to_thread(run_reference, case, work, env, script)
    built = await node.build(case.python, files, own)
    assert await built.shell(script) == expected
    warnings = built.prepared.warnings
    assert bool(warnings) == (name in WARNED), warnings
    if case.script != "true":  # After a change of the code, the project layer is built alone.
        edited = await node.build(case.python, {**files, "notes": "new"}, own)
        assert await edited.shell(script) == expected
