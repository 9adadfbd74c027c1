"""Pin the image and the packages of a spec to those that one of its runs had. No I/O.

A region wrote the record, so it may only narrow the task. Its versions become a constraints file,
which installs nothing (https://pip.pypa.io/en/stable/user_guide/#constraints-files). Its URLs and
git commits are never used: a commit can be any code, also that of a fork.
"""

import re

from intertie.base.values import changed
from intertie.model.images import image_of, pinned_image
from intertie.model.run_record import CONSTRAINTS_FILE, InstalledSoftware, PackageOrigin
from intertie.model.spec import PythonSpec, RunSpec
from intertie.model.validate.software import PYTHON_VERSION

_CONSTRAINT = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*==[0-9][0-9A-Za-z.!+_]*")
_OWN_PIN = re.compile(r"\s*([\w.-]+)\s*(?:\[[^\]]*\])?\s*(?:@|==(?![^,;]*\*))")
_INCLUDE = f"-c {CONSTRAINTS_FILE}"
_ADDED_BY_0_6_0 = "  # pinned by rerun"
"""Version 0.6.0 added recorded packages as requirements, with this comment."""


def with_image_digest(run: RunSpec, variant: int, digest: str) -> RunSpec:
    """Pin the image of a variant, or of the base spec for -1, wherever the spec names it."""
    used = image_of(run, variant)

    def pinned(image: str) -> str:
        return pinned_image(image, digest) if image == used else image

    variants = tuple(changed(each, image=pinned(each.image)) for each in run.variants)
    return changed(run, image=pinned(run.image), variants=variants)


def python_of(run: RunSpec, variant: int) -> PythonSpec | None:
    """Return the Python environment of a variant, or of the base spec for -1."""
    own = run.variants[variant].python if 0 <= variant < len(run.variants) else None
    return own or run.python


def with_packages(
    run: RunSpec, variant: int, software: InstalledSoftware
) -> tuple[RunSpec, str, list[str]]:
    """Constrain a variant to the recorded versions.

    The image and the uploaded files determine their own packages.

    Returns:
        The section; the text that must be uploaded as `CONSTRAINTS_FILE`, if any; and what cannot
        be pinned.
    """
    python = python_of(run, variant)
    constraints, unpinned = _constraints(python or PythonSpec(), software)
    if python is None:
        return run, "", unpinned
    if constraints:
        python = changed(python, requirements=(*python.requirements, _INCLUDE))
    if software.python and not python.version and not image_of(run, variant):
        # The files of a project or of conda may name a Python, which `version` would override.
        may_choose = python.is_conda or python.file.endswith(("pyproject.toml", "uv.lock"))
        if may_choose or not PYTHON_VERSION.fullmatch(software.python):
            unpinned.append(f"Python {software.python}")
        else:
            python = changed(python, version=software.python)
    if not 0 <= variant < len(run.variants):
        return changed(run, python=python), constraints, unpinned
    variants = list(run.variants)
    variants[variant] = changed(variants[variant], python=python)
    return changed(run, variants=tuple(variants)), constraints, unpinned


def _constraints(python: PythonSpec, software: InstalledSoftware) -> tuple[str, list[str]]:
    is_locked = python.file.endswith("uv.lock") and not python.requirements
    own_pins = filter(None, map(_OWN_PIN.match, python.requirements))
    own_names = {re.sub(r"[-_.]+", "-", pin[1]).lower() for pin in own_pins}
    text = ""
    unpinned = []
    for package in software.packages:
        if package.origin in (PackageOrigin.CONDA, PackageOrigin.SETUP):
            unpinned.append(package.requirement)
        elif package.origin is not PackageOrigin.ENVIRONMENT or is_locked:
            continue
        elif not _CONSTRAINT.fullmatch(package.requirement):
            unpinned.append(package.requirement)
        elif package.name not in own_names:
            text += f"{package.requirement}\n"
    return text, unpinned


def without_added_pins(run: RunSpec) -> RunSpec:
    """Remove the packages that an earlier rerun has pinned."""

    def is_added(line: str) -> bool:
        return line == _INCLUDE or line.endswith(_ADDED_BY_0_6_0)

    def unpinned(python: PythonSpec | None) -> PythonSpec | None:
        if python is None:
            return None
        own = tuple(line for line in python.requirements if not is_added(line))
        return changed(python, requirements=own)

    return changed(
        run,
        python=unpinned(run.python),
        variants=tuple(changed(each, python=unpinned(each.python)) for each in run.variants),
        files=tuple(each for each in run.files if each.path != CONSTRAINTS_FILE),
    )
