"""Record the git commit of a task's uploaded files in its `run.env` (ADR 63)."""

import logging
import os
import re
import subprocess
from pathlib import Path

from intertie.base.values import changed
from intertie.model.run_record import DIRTY_SUFFIX, GIT_COMMIT_VARIABLE
from intertie.model.spec import Kind, TaskSpec

_TIMEOUT_S = 10
_COMMIT = re.compile(r"^# branch\.oid ([0-9a-f]{40,64})$", re.MULTILINE)
_OTHER_REPOSITORY = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""A git hook that submits a task has these variables."""

_log = logging.getLogger("intertie.files")


def with_git_commit(spec: TaskSpec, base: Path) -> TaskSpec:
    """Return a spec with the commit of the files that it uploads."""
    run = spec.run
    uploads = run.workdir or any(ref.is_file and not ref.sha256 for ref in run.files)
    # Any change of a service's spec replaces its replicas, and a workspace's files do not stay.
    if not uploads or spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        return spec
    env = {name: value for name, value in run.env.items() if name != GIT_COMMIT_VARIABLE}
    if commit := _describe((base / run.workdir).resolve()):
        env[GIT_COMMIT_VARIABLE] = commit
    return changed(spec, run=changed(run, env=env))


def _describe(directory: Path) -> str:
    """Return the commit of a directory, or "" if it has none."""
    if not any(os.path.lexists(each / ".git") for each in (directory, *directory.parents)):
        return ""
    try:
        status = _git(directory, "status", "--porcelain=v2", "--branch", "-unormal", "--", ".")
        commit = _COMMIT.search(status)
        if commit is None:
            return ""
        has_changes = any(not line.startswith("#") for line in status.splitlines())
        # The status is also empty for a directory that the repository ignores.
        is_clean = not has_changes and _git(directory, "ls-tree", "--name-only", "HEAD")
    except (OSError, subprocess.TimeoutExpired) as exc:
        _log.warning("the git commit is not recorded: %s", exc)
        return ""
    return commit[1] if is_clean else commit[1] + DIRTY_SUFFIX


def _git(directory: Path, *arguments: str) -> str:
    argv = ["git", "--no-optional-locks", "-c", "core.fsmonitor=", *arguments]
    result = subprocess.run(
        argv,
        cwd=directory,
        env={name: value for name, value in os.environ.items() if name not in _OTHER_REPOSITORY},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        errors="replace",
        timeout=_TIMEOUT_S,
        check=False,
    )
    if result.returncode:
        raise OSError(result.stderr.partition("\n")[0])
    return result.stdout
