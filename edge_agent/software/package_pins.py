"""The pin of a build: the packages that the task's first node has installed (ADR 17). No I/O.

A pin has a line for each package, in one of three forms:

    numpy==2.3.1
    conda:python==3.12.4
    kernels @ git+https://github.com/team/kernels@COMMIT

It only narrows a build. It adds no package, and no server that the task does not name itself.
"""

import re
from collections.abc import Iterable

from intertie.errors import IntertieError, error, invalid
from intertie.model.pins import restart_remedy
from intertie.model.run_record import InstalledPackage, PackageOrigin
from intertie.model.texts import abbreviated

_CONDA = "conda:"
_VERSION = re.compile(r"\w[\w.-]*==\w[\w.!+]*", re.ASCII)
_COMMIT = re.compile(r"[\w-]+ @ git\+(\S+)@([0-9a-f]{40,64})(#\S*)?", re.ASCII)
_GIT_URL = re.compile(
    r"""git\+(?P<server>\w++://[^/\s]*+)(?P<path>[^@#\s"';&|)]*+)(?:@[^#\s"';&|)]*+)?"""
)
"""In a requirement, or in a shell script."""


def format_pin(packages: Iterable[InstalledPackage]) -> str:
    """Return the pin of an environment. The task's own files determine its local packages."""
    lines = set()
    for package in packages:
        if package.origin is PackageOrigin.CONDA:
            lines.add(f"{_CONDA}{package.name}=={package.version}")
        elif package.url.startswith("git+"):
            lines.add(package.requirement)
        elif package.origin is PackageOrigin.ENVIRONMENT:
            lines.add(f"{package.name}=={package.version}")
    return "\n".join(sorted(lines))


def pip_constraints(pin: str) -> list[str]:
    """Return the lines of a constraints file."""
    return [line for line in pin.splitlines() if _VERSION.fullmatch(line)]


def conda_constraints(pin: str) -> list[str]:
    """Return the values for conda's `pinned_packages`."""
    lines = [line.removeprefix(_CONDA) for line in pin.splitlines() if line.startswith(_CONDA)]
    return [line for line in lines if _VERSION.fullmatch(line)]


def with_commits(requirements: Iterable[str], pin: str) -> list[str]:
    """Replace the branch or tag in each git URL with the pinned commit of its repository."""
    commits: dict[str, set[str]] = {}
    for found in filter(None, map(_COMMIT.fullmatch, pin.splitlines())):
        commits.setdefault(_repository(found[1]), set()).add(found[2])

    def at_commit(found: re.Match[str]) -> str:
        url = found["server"] + found["path"]
        known = commits.get(_repository(url), set())
        return f"git+{url}@{min(known)}" if len(known) == 1 else found[0]

    return [_GIT_URL.sub(at_commit, line) if commits else line for line in requirements]


def conflicts(pin: str, installed: str) -> list[str]:
    """Return the lines of `pin` for which another pin has the same package in another version.

    A package that only one of them has is no conflict: markers choose it for a node's platform.
    """
    by_name = {_name(line): line for line in installed.splitlines()}
    return [line for line in pin.splitlines() if by_name.get(_name(line), line) != line]


def check_pin(task: str, field: str, pin: str, installed: str) -> None:
    """Raise CallerError if a build has other versions than its pin. `task` is the full name."""
    if different := conflicts(pin, installed):
        raise invalid(
            field,
            f"cannot install again what the task's first node had: {abbreviated(different)}.",
            remedy=f"Name these versions in your files. {restart_remedy(task)}",
        )


def with_pin_remedy(failure: IntertieError, task: str) -> IntertieError:
    """Explain that a build has failed with versions that its user did not write."""
    why = "The task needs the versions of the packages that its first node has installed."
    remedy = f"{failure.remedy} {why} {restart_remedy(task)}".lstrip()
    return error(failure.reason, failure.message, remedy=remedy)


def _name(line: str) -> str:
    return line.partition(" ")[0].partition("==")[0]


def _repository(url: str) -> str:
    """Leave out the credentials, which a pin does not have."""
    server, _, path = url.partition("://")[2].partition("/")
    return f"{server.rpartition('@')[2]}/{path.removesuffix('/').removesuffix('.git')}".lower()
