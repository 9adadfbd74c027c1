"""Read a lending policy from a YAML file (docs/operate/run-a-region.md)."""

from pathlib import Path

from msgspec.structs import asdict

from intertie.errors import invalid
from intertie.formats.specfile import load_value
from intertie.model.lending import FULL_SHARE, UNLIMITED, Lending, ProjectCap, Quantity
from intertie.model.spec import Bytes, Milli, Millis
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
    home_projects: tuple[str, ...] | None = None  # type: ignore[assignment] # None: omitted
    longest_home_run: Millis | None = None  # type: ignore[assignment] # None: omitted


def load_lending(path: Path, *, home_projects: tuple[str, ...] = ()) -> Lending:
    """Read and validate a policy. A resource that a cap omits is unlimited.

    `home_projects` applies if the file does not have that field. Without `longest_home_run`,
    `longest_run` binds the home projects too.
    Raises NOT_FOUND, or INVALID_FIELD naming the field.
    """
    file = load_value(path, _LendingFile)
    caps = tuple(
        ProjectCap(project=cap.project, limit=Quantity(**asdict(cap.limit))) for cap in file.caps
    )
    if file.home_projects is not None:
        home_projects = file.home_projects
    home_run = file.longest_run if file.longest_home_run is None else file.longest_home_run
    filled = {"caps": caps, "home_projects": home_projects, "longest_home_run": home_run}
    policy = Lending(**asdict(file) | filled)
    if not 0 <= policy.share <= FULL_SHARE:
        raise invalid(
            "share",
            f"{format_milli(policy.share)} is not between 0 and 1",
            remedy="0.75 lends three quarters of the pool.",
        )
    check_policy(policy)
    return policy
