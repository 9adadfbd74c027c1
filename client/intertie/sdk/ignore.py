"""Decide which paths of a work directory are not uploaded, by the rules of gitignore(5).

Each directory contributes its `.intertieignore`, or its `.gitignore` if it has none.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING

from intertie.base import lookup
from intertie.base.text_input import check_size, decode_text, read_start
from intertie.errors import invalid
from intertie.model.secrets import CREDENTIAL_PATHS
from intertie.sdk.git import exclude_files, repository_of, tracked_files

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

MAX_IGNORE_BYTES = 16 << 20
IGNORE_FILE = ".intertieignore"
_CREDENTIALS = tuple(f"/{path}" for path in CREDENTIAL_PATHS)
_END = "\0"
"""Appended to patterns and paths. pathspec would otherwise apply a directory's pattern to all below
it, and `!data/` would include a `data/.env` that git excludes."""
_CLASSES = {"digit": "0-9", "lower": "a-z", "upper": "A-Z", "alpha": "a-zA-Z", "alnum": "a-zA-Z0-9"}


@dataclass(frozen=True, slots=True)
class _Rule:
    base: str
    pattern: "GitIgnoreSpec"
    negated: bool
    directories_only: bool
    from_git: bool


class IgnoreRules:
    """The rules for the tree at `root`, an absolute path without links.

    In a git repository these include the ignore files of parent directories, `info/exclude` and
    `core.excludesFile`. Only `.intertieignore` can exclude a tracked file.
    """

    def __init__(self, root: Path) -> None:
        repository = repository_of(root)
        self._top = repository or root
        self._tracked: set[str] = set()
        self._only_tracked: set[str] = set()
        inherited: list[_Rule] = []
        if repository is not None:
            for file in exclude_files(repository):
                inherited += _read(file, repository)
            top = str(repository).rstrip("/")
            for path in (f"{top}/{name}" for name in tracked_files(repository)):
                if path.startswith(str(root)):
                    self._tracked.update(accumulate(path.split("/"), "{}/{}".format))
        self._rules = {str(self._top).rstrip("/"): inherited + _rules_of(self._top)}
        above = [path for path in (root, *root.parents) if self._top in path.parents]
        if any(self.excludes(str(path), is_directory=True) for path in reversed(above)):
            # The user asked for an ignored directory, such as build/: only its own rules apply.
            self._rules[str(root)] = _rules_of(root)

    def excludes(self, path: str, *, is_directory: bool) -> bool:
        """Return whether to leave out an absolute path whose parent directory was not left out."""
        parent, _, name = path.rpartition("/")
        rule = _last_match(self._rules_in(parent), path, is_directory)
        is_local = name == ".git" or bool(local_kind(path, is_directory=is_directory))
        if rule is not None and not rule.from_git:
            # `!*/` and `!src/**` match any name, so they must not include `.git` or credentials.
            sibling = f"{parent}/x{_END}".removeprefix(rule.base)
            return not rule.negated or (is_local and rule.pattern.match_file(sibling))
        if is_local or (is_directory and name == "__pycache__"):
            return True
        ignored = parent in self._only_tracked or (rule is not None and not rule.negated)
        if ignored and path in self._tracked:
            self._only_tracked.add(path)
            return False
        return ignored

    def _rules_in(self, directory: str) -> list[_Rule]:
        if directory not in self._rules:
            inherited = self._rules_in(directory.rpartition("/")[0])
            self._rules[directory] = inherited + _rules_of(Path(directory))
        return self._rules[directory]


def local_kind(path: str, *, is_directory: bool) -> str:
    """Say why an absolute path stays local unless `.intertieignore` includes it, or return ""."""
    markers = ("pyvenv.cfg", "conda-meta") if is_directory else ()
    if path.endswith("/.venv") or any(os.path.lexists(f"{path}/{name}") for name in markers):
        return "Python environments (use run.python)"
    return "credentials (use run.secrets)" if path.endswith(_CREDENTIALS) else ""


def _last_match(rules: list[_Rule], path: str, is_directory: bool) -> _Rule | None:
    text = f"{path}{_END}"
    for rule in reversed(rules):
        applies = is_directory or not rule.directories_only
        if applies and rule.pattern.match_file(text.removeprefix(rule.base)):
            return rule
    return None


def _rules_of(directory: Path) -> list[_Rule]:
    own = directory / IGNORE_FILE
    return _read(own if lookup.is_file(own) else directory / ".gitignore", directory)


def _read(file: Path, base: Path) -> list[_Rule]:
    try:
        data = read_start(file, MAX_IGNORE_BYTES) if lookup.is_file(file) else b""
    except OSError as exc:
        raise invalid("run.workdir", f"{file} cannot be read: {exc.strerror}") from None
    check_size(data, str(file), MAX_IGNORE_BYTES)
    text = decode_text(data, str(file), "surrogateescape").replace("\r\n", "\n")
    if "\0" in text:
        raise invalid("run.workdir", f"{file} cannot be read as text", remedy="Save it as UTF-8.")
    return list(_parse(text.split("\n"), base, from_git=file.name != IGNORE_FILE))


def _parse(lines: Iterable[str], base: Path, *, from_git: bool) -> Iterator[_Rule]:
    from pathspec import GitIgnoreSpec  # slow to import

    for raw in lines:
        line = re.sub(r"(?<!\\) +$", "", raw)
        glob = line.removeprefix("!").removesuffix("/")
        if not glob or line.startswith("#"):
            continue
        glob = re.sub(r"\[:(\w+):\]", lambda found: _CLASSES.get(found[1], found[0]), glob)
        glob = f"/{glob.removeprefix('/')}" if "/" in glob else f"**/{glob}"
        glob += "/*" if glob.endswith("/**") else ""
        with suppress(ValueError, re.error):  # In git, too, a malformed pattern matches nothing.
            pattern = GitIgnoreSpec.from_lines([glob + _END])
            yield _Rule(f"{base}/", pattern, line.startswith("!"), line.endswith("/"), from_git)
