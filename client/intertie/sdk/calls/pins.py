"""Pin the image and the packages of a spec to those that one of its runs had. No I/O."""

import re
from collections.abc import Sequence

from intertie.base.values import changed
from intertie.model.images import image_of, pinned_image
from intertie.model.run_record import InstalledPackage, InstalledSoftware, PackageOrigin
from intertie.model.spec import PythonSpec, RunSpec

_PIN = re.compile(r"[a-z0-9][a-z0-9-]*==[0-9][0-9A-Za-z.!+_-]*")
_GIT_URL = re.compile(r"git\+\w+://(?P<repository>[^@#]+)@(?P<commit>[0-9a-f]{40,})")
_PIN_COMMENT = "  # pinned by rerun"
"""Distinguishes the added requirements from the user's own."""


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
) -> tuple[RunSpec, list[InstalledPackage]]:
    """Add the recorded versions to a variant's requirements, and list those that cannot be added.

    The image and the uploaded files determine their own packages.
    """
    python = python_of(run, variant)
    lines = list(python.requirements) if python else []
    is_locked = python is not None and python.file.endswith("uv.lock") and not lines
    unpinned = []
    for package in software.packages:
        if package.origin in (PackageOrigin.CONDA, PackageOrigin.SETUP):
            unpinned.append(package)
        elif package.origin is not PackageOrigin.ENVIRONMENT or is_locked:
            continue
        elif (pinned := _pinned_lines(lines, package)) is not None:
            lines = pinned
        else:
            unpinned.append(package)
    if python is None:
        return run, unpinned
    python = changed(python, requirements=tuple(lines))
    if not python.version and not image_of(run, variant):
        python = changed(python, version=software.python)
    if not 0 <= variant < len(run.variants):
        return changed(run, python=python), unpinned
    variants = list(run.variants)
    variants[variant] = changed(variants[variant], python=python)
    return changed(run, variants=tuple(variants)), unpinned


def without_added_pins(run: RunSpec) -> RunSpec:
    """Remove the requirements that `with_packages` has added for an earlier rerun."""

    def unpinned(python: PythonSpec | None) -> PythonSpec | None:
        if python is None:
            return None
        own = tuple(line for line in python.requirements if not line.endswith(_PIN_COMMENT))
        return changed(python, requirements=own)

    variants = tuple(changed(each, python=unpinned(each.python)) for each in run.variants)
    return changed(run, python=unpinned(run.python), variants=variants)


def _pinned_lines(lines: Sequence[str], package: InstalledPackage) -> list[str] | None:
    """A second URL would conflict with the first and lack its credentials, so that is edited."""
    if not package.url:
        line = package.requirement
        if not _PIN.fullmatch(line):  # A region wrote the record, and must not add options or URLs.
            return None
        if line in lines or line + _PIN_COMMENT in lines:
            return list(lines)
        return [*lines, line + _PIN_COMMENT]
    if (git := _GIT_URL.match(package.url)) is None:
        return None
    source = re.compile(rf"(?<=[/@])({re.escape(git['repository'])})(@[^\s#;]+)?(?=[\s#;]|$)")
    if not any(map(source.search, lines)):
        return None
    return [source.sub(rf"\1@{git['commit']}", line) for line in lines]
