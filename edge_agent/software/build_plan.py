"""Decide how uv builds the environment of `run.python`, and which files identify it. No I/O.

Requirements follow `pip install`, and projects follow `uv run --locked`. `uv sync` itself is not
used, because it would bypass the operator's index and replace the packages of an image.
"""

import posixpath
import re
import tomllib
from collections.abc import Callable, Collection, Mapping
from pathlib import PurePosixPath
from typing import Any

from edge_agent.node_disk.directories import INSIDE
from edge_agent.software.conda_file import read_conda_file
from edge_agent.software.outage import origins_in
from edge_agent.software.package_pins import pip_constraints, with_commits
from edge_agent.software.requirements import ARCHIVES, VARIABLE_REFERENCE, PipRequirements
from intertie.base.values import Value, changed, field
from intertie.errors import invalid
from intertie.model.spec import PythonSpec

BUILD_HOME = "/intertie/build"
_PYPI = "https://pypi.org/simple"
_INSTALL = ("pip", "install")
_ALL_INDEXES = "--index-strategy=unsafe-best-match"
_OTHER_FORMAT = re.compile(r"pylock\.(.+\.)?toml|setup\.cfg|.+\.py")
_METADATA = re.compile(
    r"pyproject\.toml|setup\.(py|cfg)|uv\.(toml|lock)|\.python-version|requirements.*\.(txt|in)"
    r"|repodata\.json.*"
)


class BuildPlan(Value, frozen=True, kw_only=True):
    """How to build. Paths are relative to the work directory.

    Attributes:
        project: The directory of pyproject.toml, or "" for a build from requirements.
        is_local: Whether the build gets the task's files.
        export: uv's arguments that check the lock file and list its packages, if there is one.
        lock_indexes: The indexes of the lock file, other than PyPI.
        commands: The arguments of each call of uv that installs packages.
        rebuild: uv's arguments that install changed local packages, without those packages.
        variables: The names of the variables that the files refer to as `${NAME}`.
        has_index: Whether the files name their own default index.
        origins: The servers that the files name, as in `https://example.com`.
        conda_variables: The `variables` of a conda environment file.
        warnings: Messages for the user.
    """

    project: str = ""
    is_local: bool = False
    export: tuple[str, ...] = ()
    lock_indexes: tuple[str, ...] = ()
    commands: tuple[tuple[str, ...], ...] = ()
    rebuild: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    has_index: bool = False
    origins: tuple[str, ...] = ()
    conda_variables: Mapping[str, str] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()


class BuildInputs(Value, frozen=True, kw_only=True):
    """A plan, and the parts of it that are too large for the agent.

    Attributes:
        plan: How to build.
        key_files: The files that usually determine the dependencies. If another file changes
            them, the build notices it in the metadata of the local packages.
        written: The texts of the files that the build needs in `BUILD_HOME`, by name.
    """

    plan: BuildPlan
    key_files: frozenset[str]
    written: Mapping[str, str]


def plan_build(
    python: PythonSpec,
    files: Collection[str],
    read: Callable[[str], str],
    variables: Mapping[str, str],
    pin: str = "",
) -> BuildInputs:
    """Plan a build.

    Args:
        python: The task's `run.python`.
        files: The paths of the task's files.
        read: Returns the text of one of them.
        variables: The task's variables that contain no secret.
        pin: The versions to install (`package_pins`).

    Raises:
        CallerError: A file is invalid, or has an option that uv cannot follow.
    """
    texts: dict[str, str] = {}

    def read_and_record(path: str) -> str:
        texts[path] = read(path)
        return texts[path]

    name = posixpath.basename(python.file)
    pip = PipRequirements(files, read_and_record, variables)
    plan = BuildPlan()
    targets: list[str] = []
    written = {}
    if name in ("pyproject.toml", "uv.lock"):
        try:
            plan, targets = _plan_project(python, files, read_and_record)
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as exc:
            problem = f"pyproject.toml or uv.lock is not valid: {exc}"
            raise invalid("run.python.file", problem) from None
    elif _OTHER_FORMAT.fullmatch(name):
        read_and_record(python.file)
        plan = BuildPlan(is_local=True)
        targets = ["-r", f"./{python.file}"]
    elif python.is_conda:
        plan, written["conda.yml"] = _plan_conda(python, read_and_record(python.file), pip)
    elif python.file:
        pip.add_file(python.file)
    inline = "\n".join(python.requirements)
    pip.add_text("requirements", inline)

    written["sources.txt"] = "\n".join(pip.source_lines)
    if targets or pip.lines:
        for kind, text in _requirement_files(pip, pin).items():
            written[f"{kind}.txt"] = text
            targets.append(f"--{kind}={BUILD_HOME}/{kind}.txt")
    mode = [f"--project={plan.project}"] if plan.project else ["--no-config", _ALL_INDEXES]
    install = (*_INSTALL, *mode, *map(_with_absolute_links, pip.options))
    if python.is_conda and pip.is_local and targets:  # conda runs pip beside the file.
        targets.append(f"--directory=./{posixpath.dirname(python.file)}")
    text = "\n".join([inline, *texts.values()])
    plan = changed(
        plan,
        is_local=plan.is_local or pip.is_local,
        commands=(*plan.commands, *([(*install, *targets)] if targets else [])),
        rebuild=(*install, "--no-deps", "--compile-bytecode"),
        variables=tuple(sorted(set(VARIABLE_REFERENCE.findall(text)))),
        has_index=plan.has_index or pip.has_index,
        origins=tuple(sorted(origins_in(text))),
        warnings=(*plan.warnings, *dict.fromkeys(pip.warnings)),
    )
    metadata = filter(_is_metadata, files) if plan.is_local else ()
    return BuildInputs(plan=plan, key_files=frozenset({*texts, *metadata}), written=written)


def _requirement_files(pip: PipRequirements, pin: str) -> dict[str, str]:
    """Return the texts of the files for uv that are not empty, by the name of their option."""
    files = {
        "requirements": with_commits(pip.lines, pin),
        "constraints": [*with_commits(pip.constraints, pin), *pip_constraints(pin)],
    }
    return {kind: "\n".join(lines) for kind, lines in files.items() if lines}


def _plan_conda(python: PythonSpec, text: str, pip: PipRequirements) -> tuple[BuildPlan, str]:
    """Add the file's `pip` section to `pip`. Return the plan and the file for micromamba."""
    file = read_conda_file(python, text)
    pip.add_text(f"{python.file}, section pip", "\n".join(file.pip_lines))
    plan = BuildPlan(
        is_local=file.has_local_channel,
        conda_variables=file.variables,
        warnings=tuple(file.warnings),
    )
    return plan, file.for_micromamba


def as_pip_arguments(command: tuple[str, ...]) -> list[str]:
    """Translate one of `BuildPlan.commands` for pip, which refuses any other option of uv."""
    arguments = [each for each in command if each not in ("--no-config", _ALL_INDEXES)]
    return [re.sub("^(--requirement|--constraint)s=", r"\1=", each) for each in arguments]


def _with_absolute_links(option: str) -> str:
    return re.sub("^--find-links=(?!/|file:)", f"--find-links={INSIDE.work}/", option)


def _is_metadata(path: str) -> bool:
    return path.endswith(ARCHIVES) or bool(_METADATA.fullmatch(posixpath.basename(path)))


def _plan_project(
    python: PythonSpec, files: Collection[str], read: Callable[[str], str]
) -> tuple[BuildPlan, list[str]]:
    """Return the plan of a project, and what to resolve together with further requirements."""
    directory = PurePosixPath(python.file).parent
    path = str(directory / "pyproject.toml")
    if path not in files:
        raise invalid("run.python.file", f"needs {path}, which is not in the work directory")
    project = tomllib.loads(read(path))
    settings = project.get("tool", {}).get("uv", {})
    poetry = project.get("tool", {}).get("poetry", {})
    is_package = settings.get("package", poetry.get("package-mode", "build-system" in project))
    has_code = any(each.endswith((".py", ".pyx", ".rs", ".c", ".cpp")) for each in files)
    warnings = []
    if is_package and not has_code:
        warnings.append("only the project's dependencies are installed; run.workdir has no code")
    has_index = any(each.get("default") for each in settings.get("index", ()))
    plan = BuildPlan(
        project=str(directory),
        is_local=True,
        has_index=has_index or "index-url" in settings,
        warnings=tuple(warnings),
    )
    extras = [f"--extra={each}" for each in python.extras]
    if lock := _find_lock(directory, files, read):
        selection = [*extras, *(f"--group={each}" for each in python.groups)]
        if not has_code:
            selection.append("--no-emit-project")
        return _with_lock(plan, *lock, selection), []

    warnings += [
        f"{other} is not used; export it to a requirements file, and name that"
        for other in ("poetry.lock", "pdm.lock")
        if str(directory / other) in files
    ]
    if poetry.get("source"):
        warnings.append("tool.poetry.source is not used; add --extra-index-url to the requirements")
    groups = dict.fromkeys([*_default_groups(project, settings), *python.groups])
    targets = ["-r", f"./{path}", *extras, *(f"--group=./{path}:{each}" for each in groups)]
    if is_package and has_code:
        targets.append(f"--editable=./{directory}")
    return changed(plan, warnings=tuple(warnings)), targets


def _default_groups(project: Mapping[str, Any], settings: Mapping[str, Any]) -> list[str]:
    defined = list(project.get("dependency-groups", ()))
    if "dev-dependencies" in settings:
        defined.append("dev")
    groups = settings.get("default-groups", ["dev"] if "dev" in defined else [])
    return defined if groups == "all" else list(groups)


def _find_lock(
    directory: PurePosixPath, files: Collection[str], read: Callable[[str], str]
) -> tuple[str, set[str]] | None:
    """Return the directory and the registries of the project's lock, or of its workspace's."""
    for root in (directory, *directory.parents):
        if (path := str(root / "uv.lock")) not in files:
            continue
        lock = tomllib.loads(read(path))
        packages = lock.get("package", ())
        names = lock.get("manifest", {}).get("members", ())
        members = (each["source"].values() for each in packages if each["name"] in names)
        if root == directory or any(str(directory.relative_to(root)) in each for each in members):
            return str(root), {str(each["source"].get("registry", _PYPI)) for each in packages}
    return None


def _with_lock(plan: BuildPlan, root: str, registries: set[str], selection: list[str]) -> BuildPlan:
    """Searching all indexes for each package is safe, because the lock has the files' hashes."""
    exported = f"{BUILD_HOME}/locked.txt"
    indexes = sorted(each for each in registries - {_PYPI} if "://" in each)
    export = ("export", f"--project={plan.project}", *selection)
    # The project's `override-dependencies` would replace the locked versions, but not constraints.
    pins = f"{BUILD_HOME}/pins.txt"
    pin = (*export, "--frozen", "--no-emit-local", "--no-hashes", "-o", pins)
    install = (
        *(*_INSTALL, f"--directory={root}", "--no-deps", _ALL_INDEXES, "-r", exported, "-c", pins),
        *(f"--index={each}" for each in indexes),
        *(f"--find-links={each}" for each in sorted(registries) if "://" not in each),
    )
    check = (*export, "--locked", "-o", exported)
    return changed(plan, export=check, lock_indexes=tuple(indexes), commands=(pin, install))
