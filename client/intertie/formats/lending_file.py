"""Read and write a lending policy as a YAML file (docs/operate/run-a-region.md).

A file changes only the fields that it names, and of the caps only those of its projects. A file
with a `revision`, as `lending_fields` writes it, is a whole policy.
"""

from collections.abc import Collection
from pathlib import Path

from msgspec.structs import asdict

from intertie.base.text_input import read_bytes
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.formats.converter import convert, fields_of, located_errors
from intertie.formats.specwriter import plain_fields
from intertie.formats.strictyaml import parse
from intertie.model.lending import FULL_SHARE, UNLIMITED, Lending, ProjectCap, Quantity
from intertie.model.spec import Bytes, Milli
from intertie.model.units import format_milli
from intertie.model.validate.lending import check_policy


class _FileLimit(Quantity, frozen=True, kw_only=True):
    """Only a file can tell an omitted amount from 0: the API and the store encode both alike."""

    cpu: Milli = UNLIMITED.cpu
    memory: Bytes = UNLIMITED.memory
    devices: int = UNLIMITED.devices


class _FileCap(ProjectCap, frozen=True, kw_only=True):
    limit: _FileLimit


class _LendingFile(Lending, frozen=True, kw_only=True):
    caps: tuple[_FileCap, ...] = ()


def load_lending(
    path: Path, *, home_projects: tuple[str, ...] = (), current: Lending | None = None
) -> Lending:
    """Read and validate a policy. A resource that a cap omits is unlimited.

    The file changes `current`, which defaults to no limits and these `home_projects`.
    `longest_run` binds the home projects too, unless they have their own value.
    Raises NOT_FOUND, or INVALID_FIELD naming the field.
    """
    root = parse(read_bytes(path), str(path))
    with located_errors(root, str(path)):
        base = current or Lending(home_projects=home_projects)
        return _applied(convert(_LendingFile, root), fields_of(root), base)


def _applied(file: _LendingFile, names: Collection[str], base: Lending) -> Lending:
    if "revision" in names:
        base = Lending(home_projects=base.home_projects, banned_users=base.banned_users)
    values = {name: getattr(file, name) for name in names}
    if "longest_run" in names and base.longest_home_run == base.longest_run:
        values.setdefault("longest_home_run", file.longest_run)
    if file.caps:
        values["caps"] = _merged_caps(base.caps, file.caps)
    policy = changed(base, **values)
    if not 0 <= policy.share <= FULL_SHARE:
        raise invalid(
            "share",
            f"{format_milli(policy.share)} is not between 0 and 1",
            remedy="0.75 lends three quarters of the pool.",
        )
    check_policy(policy, prefix="")
    return policy


def lending_fields(policy: Lending) -> dict[str, object]:
    """Return a policy as a file has it."""
    return plain_fields(_LendingFile, policy)


def _merged_caps(
    current: tuple[ProjectCap, ...], named: tuple[_FileCap, ...]
) -> tuple[ProjectCap, ...]:
    """Replace the caps of some projects. One without any limit is removed."""
    new = [ProjectCap(project=cap.project, limit=Quantity(**asdict(cap.limit))) for cap in named]
    projects = {cap.project for cap in new}
    kept = [cap for cap in current if cap.project not in projects]
    return tuple(cap for cap in (*kept, *new) if cap.limited)
