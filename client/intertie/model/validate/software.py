"""Validation of a task's image, Python environment, build and setup script."""

import re
from collections.abc import Iterator

from intertie.model.builds import builds_of, variables_in
from intertie.model.images import parse_image
from intertie.model.spec import BuildSpec, PythonSpec, RunSpec
from intertie.model.texts import relative_path_error, text_error
from intertie.model.validate.violations import Violations

MAX_SETUP_BYTES = 64 << 10
_EXTRA_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_USER = re.compile(r"[\w.-]{1,64}(:[\w.-]{1,64})?", re.ASCII)
PYTHON_VERSION = re.compile(r"3\.[0-9]{1,2}(\.[0-9]{1,2})?")


def check_software(run: RunSpec, violations: Violations) -> Iterator[None]:
    """Check the images, `run.entrypoint`, `run.cwd`, `run.user`, `run.python` and `run.setup`."""
    images = {f"run.variants[{i}].image": each.image for i, each in enumerate(run.variants)}
    images["run.image"] = run.image
    for field, image in images.items():
        if image and parse_image(image) is None:
            violations.add(
                field,
                f"{image[:80]!r} is not an image reference; write [REGISTRY/]NAME[:TAG] or "
                "NAME@sha256:DIGEST, with the name in lower case",
            )
    for field in ("entrypoint", "image_pull_secret"):
        if getattr(run, field) and not any(images.values()):
            violations.contradiction(f"run.{field}", "needs run.image")
    secret = run.image_pull_secret
    if secret and not (secret.isascii() and secret.isidentifier()):
        violations.add("run.image_pull_secret", "must be the name of a secret, not its value")
    texts = {"run.entrypoint": " ".join(run.entrypoint), "run.setup": run.setup}
    texts |= {f"run.variants[{i}].setup": each.setup for i, each in enumerate(run.variants)}
    texts |= {f"{field}.script": build.script for field, build in builds_of(run).items()}
    for field, text in texts.items():
        if problem := text_error(text):
            violations.add(field, problem)
        elif len(text.encode()) > MAX_SETUP_BYTES:
            violations.too_large(
                field, f"is longer than {MAX_SETUP_BYTES} bytes", remedy="Put it into a file."
            )
    if run.cwd:
        _check_cwd(run, violations)
    if run.user:
        _check_user(run, violations)
    yield from _check_environments(run, violations)


def _check_environments(run: RunSpec, violations: Violations) -> Iterator[None]:
    if run.python is not None:
        _check_python("run.python", run.python, violations)
    for i, variant in enumerate(run.variants):
        if variant.python is not None:
            _check_python(f"run.variants[{i}].python", variant.python, violations)
            yield
    for field, build in builds_of(run).items():
        _check_build(field, build, violations)
        yield
    pairs = [(each.build or run.build, each.image or run.image) for each in run.variants]
    if any(build and not image for build, image in pairs or [(run.build, run.image)]):
        remedy = "Set run.image, for example to python:3.12."
        violations.contradiction("run.build", "needs run.image", remedy=remedy)


def _check_build(path: str, build: BuildSpec, violations: Violations) -> None:
    if not build.script.strip():
        violations.add(f"{path}.script", "must not be empty")
    names = variables_in(build.script[:MAX_SETUP_BYTES])
    if of_run := [name for name in names if name.startswith("INTERTIE_")]:
        violations.add(
            f"{path}.script",
            f"cannot use ${min(of_run)[:80]}, because a build serves many runs; move that line to "
            f"run.setup, or list uploaded files in {path}.files",
        )
    if build.cache_key and not _EXTRA_NAME.fullmatch(build.cache_key):
        violations.add(f"{path}.cache_key", "must be a name of at most 100 characters, such as v2")
    for i, file in enumerate(build.files):
        if file != "." and (problem := relative_path_error(file)):
            violations.add(f"{path}.files[{i}]", problem)


def _always_has_image(run: RunSpec) -> bool:
    return bool(run.image or (run.variants and all(each.image for each in run.variants)))


def _check_user(run: RunSpec, violations: Violations) -> None:
    if not _USER.fullmatch(run.user):
        violations.add("run.user", "must be USER or USER:GROUP, by name or number, such as root")
    elif not _always_has_image(run):
        violations.contradiction("run.user", "needs run.image")


def _check_cwd(run: RunSpec, violations: Violations) -> None:
    path = run.cwd.removesuffix("/").removeprefix("/").removeprefix("./")
    if problem := relative_path_error(path) if run.cwd not in ("/", ".", "./") else "":
        violations.add("run.cwd", problem)
    elif "${" in run.cwd:
        violations.add("run.cwd", "cannot expand variables: use cd in a command with run.shell")
    elif run.cwd.startswith("/") and not _always_has_image(run):
        violations.contradiction(
            "run.cwd", "an absolute path needs run.image; write it relative to run.workdir"
        )


def _check_python(path: str, python: PythonSpec, violations: Violations) -> None:
    if python.version and not PYTHON_VERSION.fullmatch(python.version):
        violations.add(f"{path}.version", 'must be a version such as "3.12" or "3.12.4"')
    if problem := python.file and relative_path_error(python.file):
        violations.add(f"{path}.file", problem)
    elif python.file.endswith(("conda-lock.yml", "poetry.lock", "Pipfile", "Pipfile.lock")):
        violations.add(
            f"{path}.file",
            "must be a requirements file, pyproject.toml, uv.lock or environment.yml",
        )
    if python.cache_key and not _EXTRA_NAME.fullmatch(python.cache_key):
        violations.add(f"{path}.cache_key", "must be a name of at most 100 characters, such as v2")
    is_project = python.file.rpartition("/")[2] in ("pyproject.toml", "uv.lock")
    for field, names in (
        (f"{path}.extras", python.extras),
        (f"{path}.groups", python.groups),
    ):
        if names and not is_project:
            violations.contradiction(field, f"needs pyproject.toml or uv.lock as {path}.file")
        elif not all(map(_EXTRA_NAME.fullmatch, names)):
            violations.add(field, "must be a list of names, such as [train, gpu]")
    for i, line in enumerate(python.requirements):
        if problem := text_error(line) or ("" if line.strip() else "must not be empty"):
            violations.add(f"{path}.requirements[{i}]", problem)
