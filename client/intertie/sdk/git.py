"""Ask git about a directory that is uploaded, without letting the directory run a command.

The files may come from someone else, such as the outputs of a task. A repository's configuration
can name programs, which git runs when it reads the index, the objects or the work tree (git(1),
"SECURITY"). So only `config` and `rev-parse` see that configuration, as they merely print values.
They start at the `.git`, because git takes any directory with a `HEAD` for a bare repository.
"""

import logging
import os
import re
import subprocess
from pathlib import Path

from intertie.base import lookup
from intertie.base.removal import temporary_directory
from intertie.model.run_record import with_commit
from intertie.model.spec import Kind, TaskSpec

TIMEOUT_S = 15
"""For one command. git waits for ever if a file that it opens is a FIFO."""
_COMMIT = re.compile(r"[0-9a-f]{40,64}")
_OTHER_REPOSITORY = ("GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""A git hook that submits a task has these variables."""

_log = logging.getLogger("intertie.files")


def with_git_commit(spec: TaskSpec, base: Path) -> TaskSpec:
    """Return a spec whose annotations have the commit that is checked out where its files are."""
    run = spec.run
    uploads = run.workdir or any(ref.is_file and not ref.sha256 for ref in run.files)
    # Any change of a service's spec replaces its replicas, and a workspace's files do not stay.
    if not uploads or spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        return spec
    commit = ""
    if top := repository_of((base / run.workdir).resolve()):
        commit = _git(top, "rev-parse", "--verify", "HEAD")
        if not _COMMIT.fullmatch(commit):
            commit = ""
            _log.warning("the git commit is not recorded, because git finds none in %s", top)
    return with_commit(spec, commit)


def repository_of(directory: Path) -> Path | None:
    """Return the nearest directory with a `.git`, at or above an absolute path."""
    return next((p for p in (directory, *directory.parents) if lookup.exists(p / ".git")), None)


def exclude_files(top: Path) -> tuple[Path, Path]:
    """Return the paths of a repository's `core.excludesFile` and `info/exclude`."""
    config = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    of_user = _git(top, "config", "--path", "core.excludesFile") or f"{config}/git/ignore"
    own = _git(top, "rev-parse", "--git-path", "info/exclude") or ".git/info/exclude"
    return top / of_user, top / own


def tracked_files(top: Path) -> list[str]:
    """Return the paths in a repository's index, which git reads in an empty repository of ours."""
    git_directory = _git(top, "rev-parse", "--absolute-git-dir")
    if not git_directory:
        return []
    objects = top / _git(top, "rev-parse", "--git-path", "objects")  # A sparse index needs them.
    algorithm = _git(top, "config", "--local", "extensions.objectFormat") or "sha1"
    with temporary_directory() as name:
        empty = Path(name)
        _git(empty, "init", "--bare", "--template=", GIT_DEFAULT_HASH=algorithm)
        for file in (Path(git_directory, "index"), *Path(git_directory).glob("sharedindex.*")):
            (empty / file.name).symlink_to(file)
        listed = _git(empty, "ls-files", "-z", GIT_DIR=name, GIT_OBJECT_DIRECTORY=str(objects))
    return listed.split("\0")[:-1]


def _git(directory: Path, *arguments: str, **variables: str) -> str:
    """Return the output of a git command; empty if it fails or git is not installed."""
    command = ["git", "-C", str(directory), "-c", "core.fsmonitor=", *arguments]
    env = {name: value for name, value in os.environ.items() if name not in _OTHER_REPOSITORY}
    if _has_fifo(directory / ".git"):
        return ""
    try:
        done = subprocess.run(
            command,
            env=env | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=True,
            timeout=TIMEOUT_S,
        )
    except subprocess.TimeoutExpired:
        _log.warning("git %s did not answer within %d s", arguments[0], TIMEOUT_S)
        return ""
    except (OSError, subprocess.CalledProcessError):
        return ""
    return os.fsdecode(done.stdout).removesuffix("\n")


def _has_fifo(git_directory: Path) -> bool:
    """Check the files that each command opens, so that each need not wait for its timeout."""
    return any((git_directory / name).is_fifo() for name in ("HEAD", "config", "index"))
