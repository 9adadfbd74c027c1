"""Select the local files that workers get, and notice when they change.

Imports select only code. Any other file is sent only if `include` selects it.
"""

import ast
import dis
import functools
import glob
import logging
import os
import re
import sys
import sysconfig
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec
from pathlib import Path
from types import CodeType

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.errors import Reason, error, invalid
from intertie.functions.protocol import MAX_VALUE_BYTES
from intertie.sdk.ignore import IGNORE_FILE, IgnoreRules

OUTSIDE = ".intertie-outside"
"""The worker's directory for files that are not below the caller's current directory."""
_CODE_SUFFIXES = (".py", *EXTENSION_SUFFIXES)
_PROVIDED = {"__main__", "intertie", "cloudpickle"}
_INSTALLED = (f"{sysconfig.get_path('stdlib')}/", f"{Path(__file__).parents[1]}/")
_TIMESTAMP_RESOLUTION_MS = 2_000
_MAX_OMITTED = 100
"""How many data files of one directory to consider for the warning. It may have millions."""
_ENTRY_BYTES = 64
MUTATORS = {"add", "append", "extend", "insert", "setdefault", "update"}
MUTATORS |= {"clear", "discard", "pop", "popitem", "remove", "reverse", "sort"}
_CLOCK = SystemClock()

log = logging.getLogger("intertie.functions")


class SourceSnapshot:
    """The files for some top-level modules and `include` patterns, as they were at one time.

    Attributes:
        files: The content and mode of each file, by its path in the worker's directory.
        origins: The local path of each of these files.
        import_path: The directories that the worker adds to `sys.path`.
        omitted: The files and directories that the code might miss, by the reason.

    Raises:
        CallerError: A pattern selects nothing, a file is unreadable, or the files are too large.
    """

    def __init__(
        self, base: Path, modules: Iterable[str] = (), include: Sequence[str] = ()
    ) -> None:
        self.files: dict[str, tuple[bytes, int]] = {}
        self.origins: dict[str, Path] = {}
        self.import_path: list[str] = []
        self.omitted: dict[str, set[Path]] = {"ignored": set(), "not code": set()}
        self._base = base
        self._size_bytes = 0
        self._rules = functools.cache(IgnoreRules)
        self._stamps: dict[Path, object] = {}
        self._locations: dict[str, list[str]] = {}
        self._matches = {pattern: self._glob(pattern) for pattern in include}
        self._pending = set(modules)
        try:
            for pattern in include:
                self._add_pattern(pattern)
            seen = set(_PROVIDED)
            while names := self._pending - seen:
                seen |= names
                for name in sorted(names):
                    self._add_module(name)
        except OSError as exc:
            remedy = f"Correct it, or exclude it in {IGNORE_FILE}."
            raise invalid(str(exc.filename), f"{exc.strerror}.", remedy=remedy) from None
        for paths in self.omitted.values():
            paths.difference_update(self.origins.values())

    def is_current(self) -> bool:
        """Return whether a new snapshot would be the same."""
        now_ms = _CLOCK.now().utc_ms
        return (
            all(_stamp(path, now_ms) == stamp for path, stamp in self._stamps.items())
            and all(_locate(name) == found for name, found in self._locations.items())
            and all(self._glob(pattern) == found for pattern, found in self._matches.items())
        )

    def _glob(self, pattern: str) -> list[str]:
        if lookup.exists(self._base / pattern):
            return [pattern]
        return sorted(glob.glob(pattern, root_dir=self._base, recursive=True))  # noqa: PTH207 - Path.glob matches hidden files

    def _add_pattern(self, pattern: str) -> None:
        selected: list[Path] = []
        for match in self._matches[pattern]:
            path = _absolute(self._base / match)
            top = Path(os.path.commonpath([self._base, path]))
            if match == pattern or not self._is_ignored(path, top, below=top):
                selected += self._walk(path, top, only_code=False)
        if not selected:
            problem = f"{pattern!r} matches no file in {self._base} that is not ignored."
            raise invalid(
                "include", problem, remedy="To send an ignored file, give its exact path."
            )
        roots = [_absolute(entry) for entry in sys.path]
        for path in selected:
            self._add_file(worker_path(path, self._base), path)
            if path.name.endswith(_CODE_SUFFIXES):
                for root in filter(path.is_relative_to, roots):
                    self._add_root(root)

    def _add_module(self, name: str) -> None:
        if (locations := _locate(name)) is None:
            return
        self._locations[name] = locations
        for location in map(_absolute, locations):
            root = location.parent
            top = self._base if root.is_relative_to(self._base) else root
            if self._is_ignored(location, top, below=root):
                continue
            # An import hook can give a module another name than its file has.
            entry = name if lookup.is_dir(location) else name + location.suffix
            for path in self._walk(location, top, only_code=True):
                target = Path(self._add_root(root), entry, path.relative_to(location))
                self._add_file(str(target), path)

    def _add_root(self, root: Path) -> str:
        if (name := worker_path(root, self._base)) not in self.import_path:
            self.import_path.append(name)
        return name

    def _walk(self, path: Path, top: Path, *, only_code: bool) -> Iterator[Path]:
        """Yield a file, or the files in a directory that the ignore files from `top` on allow."""
        if lookup.is_file(path):
            yield path
        is_loop = lookup.is_symlink(path) and path.resolve() in map(Path.resolve, path.parents)
        if is_loop or not lookup.is_dir(path):
            return
        self._watch(path)
        in_package = any(lookup.exists(each / "__init__.py") for each in (path, *path.parents))
        omitted = 0
        for entry in list(os.scandir(path)):
            name = entry.name
            if name in ("__pycache__", ".git") or (only_code and name.startswith(".")):
                continue
            is_code = name.isidentifier() if entry.is_dir() else name.endswith(_CODE_SUFFIXES)
            if is_code or not only_code:
                if not self._is_ignored(path / name, top, below=path):
                    yield from self._walk(path / name, top, only_code=only_code)
            elif in_package and omitted < _MAX_OMITTED:
                omitted += 1
                if not self._rules(top).excludes(entry.path, is_directory=entry.is_dir()):
                    self.omitted["not code"].add(path / name)

    def _is_ignored(self, path: Path, top: Path, below: Path) -> bool:
        """Return whether a path is ignored, or one of its parents that is inside of `below`."""
        for parent in path.parents:
            if parent / IGNORE_FILE in self._stamps:
                break
            self._watch(parent / IGNORE_FILE)
            self._watch(parent / ".gitignore")
        for part in path.relative_to(below).parts:
            below /= part
            if self._rules(top).excludes(str(below), is_directory=lookup.is_dir(below)):
                self.omitted["ignored"].add(below)
                return True
        return False

    def _add_file(self, name: str, path: Path) -> None:
        if name in self.files:
            return
        status = path.stat()
        self._size_bytes += status.st_size + len(name) + _ENTRY_BYTES
        if self._size_bytes > MAX_VALUE_BYTES:
            message = f"With {path}, the function's files exceed {MAX_VALUE_BYTES >> 20} MiB."
            remedy = "Pass large files with data=[...] (docs/tasks/datasets.md)."
            raise error(Reason.TOO_LARGE, message, remedy=remedy)
        self._watch(path)
        content = path.read_bytes()
        self.files[name] = (content, status.st_mode & 0o777 | 0o600)
        self.origins[name] = path
        if path.suffix == ".py":
            self._pending.update(_imports_of_source(content))

    def _watch(self, path: Path) -> None:
        self._stamps[path] = _stamp(path, _CLOCK.now().utc_ms)


def _stamp(path: Path, now_ms: int) -> object:
    """Return a value that changes when a file or the list of a directory changes."""
    try:
        status = path.stat()
        stamp = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        if abs(now_ms - status.st_ctime_ns // 1_000_000) > _TIMESTAMP_RESOLUTION_MS:
            return stamp
        # Another change could still get the same timestamp, as in "racy git".
        if status.st_size > MAX_VALUE_BYTES:
            return None
        return stamp, hash(frozenset(path.iterdir()) if lookup.is_dir(path) else path.read_bytes())
    except OSError:
        return None


def _locate(name: str) -> list[str] | None:
    """Return the local file or directories of a top-level module, or None if it is installed."""
    spec = getattr(sys.modules[name], "__spec__", None) if name in sys.modules else find_spec(name)
    if spec is None:
        return []
    locations = spec.submodule_search_locations or [spec.origin]
    return [str(path) for path in locations if is_local(path)] or None


def _absolute(path: str | Path) -> Path:
    return Path(os.path.normpath(Path(path).absolute()))


def worker_path(path: str | Path, base: Path) -> str:
    """Return where a local path is on a worker, relative to the worker's directory."""
    path = _absolute(path)
    return str(path.relative_to(base)) if path.is_relative_to(base) else f"{OUTSIDE}{path}"


def is_local(path: object) -> bool:
    """Return whether a module's file or directory is outside Python, its packages and Intertie."""
    if not isinstance(path, str) or path.startswith(_INSTALLED) or path in ("built-in", "frozen"):
        return False
    return not re.search("/(site|dist)-packages/", path) and lookup.exists(Path(path))


@functools.lru_cache(maxsize=4_096)
def _imports_of_source(source: bytes) -> set[str]:
    with suppress(SyntaxError, ValueError):  # The worker reports it, if the module is imported.
        return imports(compile(source, "<module>", "exec")) - {""}
    return set()


@functools.lru_cache(maxsize=4_096)
def constants(source: bytes) -> dict[str, object]:
    """Return the public variables that an import sets to a literal, as in `SIZES = [1, 2]`."""
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return {}
    writes = Counter[str]()
    found: dict[str, object] = {}
    for statement in tree.body:
        is_definition = isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
        for node in ast.walk(statement):
            match node:
                case ast.Name(name, ast.Store()) if not is_definition:
                    writes[name] += 1
                # The module fills this container itself, as it does a cache or a registry.
                case ast.Subscript(ast.Name(name), _, ast.Store()):
                    writes[name] += 1
                case ast.Attribute(ast.Name(name), method) if method in MUTATORS:
                    writes[name] += 1
        match statement:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(
                ast.Name(name), _, ast.expr() as value
            ) if not name.startswith("_"):
                with suppress(ValueError, TypeError):
                    found[name] = ast.literal_eval(value)
    return {name: literal for name, literal in found.items() if writes[name] == 1}


@functools.lru_cache(maxsize=1_024)
def imports(code: CodeType) -> set[str]:
    """Return the top-level modules that code imports when it runs. "" is its own package."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    found = {name for c in code.co_consts if isinstance(c, CodeType) for name in imports(c)}
    # Two steps before an import, its level is loaded. The level is 0 unless it is relative.
    for level, step in zip(steps, steps[2:], strict=False):
        if step.opname == "IMPORT_NAME":
            found.add("" if level.argval else step.argval.partition(".")[0])
    return found
