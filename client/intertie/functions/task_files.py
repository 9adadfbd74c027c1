"""Notice changes of the local files that a worker receives only when its task starts."""

import os
from contextlib import suppress
from pathlib import Path

from intertie.model.inputs import LOCAL, items_of
from intertie.model.spec import TaskSpec
from intertie.sdk.calls.packing import build_files, python_files
from intertie.sdk.ignore import IgnoreRules

FileVersions = dict[str, tuple[int, ...]]
"""For each path, numbers that change with its content."""
_OUTPUT_DESCRIPTORS = (1, 2)


class TaskFiles:
    """The work directory, files and local inputs of a spec whose paths are relative to `base`."""

    def __init__(self, spec: TaskSpec, base: Path) -> None:
        run = spec.run
        uris = [item.uri for _, item in items_of(spec)]
        names = [ref.path for ref in run.files]
        names += [uri.removeprefix(LOCAL) for uri in uris if uri.startswith(LOCAL)]
        self._paths = [base / name for name in names]
        self._paths += [base / run.workdir / name for name in python_files(run)]
        self._workdir = base / run.workdir if run.workdir else None
        if self._workdir is None:
            self._paths += [base / name for name in build_files(run)]
        self._rules: IgnoreRules | None = None
        self._in_workdir: FileVersions = {}

    def versions(self) -> FileVersions:
        """Return the present versions of all files. It reads none of them. Blocks."""
        versions: FileVersions = {}
        for path in self._paths:
            if path.is_dir():
                versions |= _list_tree(path, None)
            elif path.is_file():
                versions[str(path)] = _version(path.stat())
        if self._workdir is not None:
            versions |= self._list_workdir(self._workdir.resolve())
        return versions

    def _list_workdir(self, root: Path) -> FileVersions:
        """Reading the ignore rules runs git, so they are read again only after a change."""
        if self._rules is None or _list_tree(root, self._rules) != self._in_workdir:
            self._rules = IgnoreRules(root)
            self._in_workdir = _list_tree(root, self._rules)
        return self._in_workdir


def _list_tree(root: Path, rules: IgnoreRules | None) -> FileVersions:
    versions: FileVersions = {}
    own_output = _own_output()
    pending = [str(root)]
    while pending:
        # The upload reports what cannot be read.
        with suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                is_directory = entry.is_dir(follow_symlinks=False)
                if rules is not None and rules.excludes(entry.path, is_directory=is_directory):
                    continue
                if is_directory:
                    versions[entry.path] = ()
                    pending.append(entry.path)
                    continue
                with suppress(OSError):
                    status = entry.stat(follow_symlinks=False)
                    if (status.st_dev, status.st_ino) not in own_output:
                        versions[entry.path] = _version(status)
    return versions


def _own_output() -> set[tuple[int, int]]:
    """Identify the files that this process prints to, such as nohup.out. Each call changes them."""
    files = set()
    for descriptor in _OUTPUT_DESCRIPTORS:
        with suppress(OSError):
            status = os.fstat(descriptor)
            files.add((status.st_dev, status.st_ino))
    return files


def _version(status: os.stat_result) -> tuple[int, ...]:
    """Programs can set the modification time back, but not the change time."""
    return (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
