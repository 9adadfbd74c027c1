"""Read requirements files as pip does, and translate them for uv. No I/O.

uv ignores or rejects several options of pip's format, which is described in
https://pip.pypa.io/en/stable/reference/requirements-file-format/. uv parses the requirements
themselves. All patterns must take linear time, because a file can have 32 MiB.
"""

import getopt
import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping

from intertie.errors import invalid

ARCHIVES = (".whl", ".zip", ".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz")
VARIABLE_REFERENCE = re.compile(r"\$\{(\w+)\}")

_SHORT_OPTIONS = "c:e:f:i:r:C:"
_LONG_OPTIONS = (
    *("requirement=", "constraint=", "editable=", "hash=", "config-settings="),
    *("index-url=", "pypi-url=", "extra-index-url=", "no-index", "find-links=", "trusted-host="),
    *("no-binary=", "only-binary=", "prefer-binary", "pre", "all-releases=", "only-final="),
    *("require-hashes", "no-require-hashes", "use-feature="),
)
_COMMENT = re.compile(r"(?:^|\s)#.*")
_FIRST_OPTION = re.compile(r"(?:^|\s)-")
_REMOTE = re.compile(r"(?!file:)[\w+]++://")
_NAME = re.compile(r"(\w[\w.-]*+)\s*+(?:\[[^\]]*+\])?\s*+(?=$|[<>=!~;(@])")
_EGG = re.compile(r"[#&]egg=([^&\s]+)")


class PipRequirements:
    """The sum of some requirements files and of those that they include.

    Args:
        files: The paths of the task's files.
        read: Returns the text of one of them.
        variables: Values for `${NAME}`. Other references stay, and uv expands them in URLs.
    """

    def __init__(
        self, files: Collection[str], read: Callable[[str], str], variables: Mapping[str, str]
    ) -> None:
        self._files = files
        self._read = read
        self._variables = variables
        self._included: set[tuple[str, bool]] = set()
        self._indexes: list[str] = []
        self._lines: list[str] = []
        self._hashes_imply_checking = True
        self._has_hashes = False
        self._prerelease = ""
        self._options: list[str] = []
        self.constraints: list[str] = []
        self.warnings: list[str] = []
        self.has_index = False
        """Whether the files replace the default index."""
        self.is_local = False
        """Whether a line can refer to the task's files."""

    @property
    def lines(self) -> list[str]:
        """The requirements file for uv."""
        return [*self._indexes, *self._lines]

    @property
    def source_lines(self) -> list[str]:
        """Those of `lines` that say where packages come from."""
        return [*self._indexes, *(each for each in self._lines if each.startswith("--find-links"))]

    @property
    def options(self) -> list[str]:
        """The options that uv accepts only on its command line."""
        options = list(self._options)
        if self._prerelease:
            options.append(f"--prerelease={self._prerelease}")
        if self._has_hashes and self._hashes_imply_checking:
            options.append("--require-hashes")
        return options

    def add_file(self, path: str, *, is_constraint: bool = False) -> None:
        """Add one of the task's files. Raises as `add_text`."""
        if (path, is_constraint) not in self._included:
            self._included.add((path, is_constraint))
            self.add_text(path, self._read(path), is_constraint=is_constraint)

    def add_text(self, path: str, text: str, *, is_constraint: bool = False) -> None:
        """Add the text of a file. Raises CallerError, which names the line."""
        for number, raw in _logical_lines(text):
            line = VARIABLE_REFERENCE.sub(lambda m: self._variables.get(m[1], m[0]), raw)
            try:
                self._add_line(path, line, self.constraints if is_constraint else self._lines)
            except (getopt.GetoptError, ValueError) as exc:
                raise invalid("run.python", f"{path}, line {number}: {exc}") from None

    def _add_line(self, path: str, line: str, target: list[str]) -> None:
        first = _FIRST_OPTION.search(line)
        end = first.start() if first else len(line)
        options, rest = getopt.gnu_getopt(shlex.split(line[end:]), _SHORT_OPTIONS, _LONG_OPTIONS)
        editable = [value for name, value in options if name in ("-e", "--editable")]
        if editable:
            target.append(self._editable(" ".join([editable[0], *rest]), options))
        elif end:
            target.append(self._requirement(line[:end].strip(), options))
        else:
            # The index goes first, because it resets the extra indexes.
            for name, value in sorted(options, key=lambda each: each[0] == "--extra-index-url"):
                self._add_option(posixpath.dirname(path), name, value)

    def _editable(self, text: str, options: list[tuple[str, str]]) -> str:
        requirement = self._requirement(text, options)
        if _is_url(text):
            name = _name_of(requirement) or "a repository"
            self.warnings.append(f"{name} is installed without -e, which needs a local directory")
            return requirement
        self.is_local = True
        is_bare_path = text[:1].isalnum() and "@" not in text and not text.startswith("file:")
        return f"-e ./{requirement}" if is_bare_path else f"-e {requirement}"

    def _requirement(self, text: str, options: list[tuple[str, str]]) -> str:
        if _REMOTE.match(text) and (egg := _EGG.search(text)):
            text = f"{egg[1]} @ {text}"
        package = _name_of(text)
        is_from_index = package and "@" not in text
        self.is_local |= not (is_from_index or _is_url(text))
        parts = [text]
        for name, value in options:
            if name == "--hash":
                self._has_hashes = True
                parts.append(f"--hash={value}")
            elif name in ("-C", "--config-settings"):
                scope = f"-package={package}:" if package else "="
                self._options.append(f"--config-settings{scope}{value}")
            elif name in ("--no-binary", "--only-binary", "--all-releases", "--only-final"):
                self._add_option("", name, value)  # pip applies these to the whole file.
            elif name not in ("-e", "--editable"):
                self.warnings.append(f"{name} has no effect after a requirement; give it a line")
        return " ".join(parts)

    def _add_option(self, directory: str, name: str, value: str) -> None:
        match name:
            case "-r" | "--requirement" | "-c" | "--constraint":
                self._include(directory, value, is_constraint=name in ("-c", "--constraint"))
            case "-i" | "--index-url" | "--pypi-url" | "--extra-index-url" | "--no-index":
                self._add_index(name, value)
            case "-f" | "--find-links":
                self._add_links(directory, value)
            case "--no-binary" | "--only-binary":
                self._lines += [f"{name} {package}" for package in value.split(",")]
            case "--pre" | "--all-releases" | "--only-final":
                self._add_prereleases(value, "disallow" if name == "--only-final" else "allow")
            case "--trusted-host":
                self._options.append(f"--allow-insecure-host={value}")
            case "--require-hashes":
                self._lines.append(name)
            case "--no-require-hashes":
                self._hashes_imply_checking = False
            case "--prefer-binary":
                raise ValueError(f"uv has no {name}; use --only-binary NAME, or pin the version")
            case _:
                self.warnings.append(f"{name} {value} has no effect")

    def _include(self, directory: str, value: str, *, is_constraint: bool) -> None:
        path = posixpath.normpath(posixpath.join(directory, value))
        if path in self._files:
            self.add_file(path, is_constraint=is_constraint)
        elif _REMOTE.match(value) or posixpath.isabs(value):  # Only the build can read these.
            self._lines.append(f"{'-c' if is_constraint else '-r'} {value}")
        else:
            raise ValueError(f"{path} was not uploaded; add it with run.workdir or run.files")

    def _add_index(self, name: str, url: str) -> None:
        if "--no-index" in self._indexes:
            return
        self.is_local |= bool(url) and not _REMOTE.match(url)
        if name == "--extra-index-url":
            self._indexes.append(f"{name} {url}")
        else:
            self.has_index = True
            self._indexes = [name if name == "--no-index" else f"--index-url {url}"]

    def _add_links(self, directory: str, location: str) -> None:
        if not _REMOTE.match(location):
            self.is_local = True
            nearby = posixpath.normpath(posixpath.join(directory, location))
            if any(f"{path}/".startswith(f"{nearby}/") for path in self._files):
                location = nearby
        if "://" in location or "${" in location:
            self._lines.append(f"--find-links {location}")
        else:
            self._options.append(f"--find-links={location}")

    def _add_prereleases(self, packages: str, mode: str) -> None:
        for package in packages.split(","):
            if package in ("", ":all:"):
                self._prerelease = mode
            else:
                self._options.append(f"--prerelease-package={package}={mode}")


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Join continued lines and remove comments. Yield each line with the number of its start."""
    parts: list[str] = []
    for number, line in enumerate([*text.splitlines(), ""], 1):
        is_comment = line.lstrip().startswith("#")
        parts.append("" if is_comment else line.removesuffix("\\"))
        if is_comment or not line.endswith("\\"):
            if joined := _COMMENT.sub("", "".join(parts)).strip():
                yield number - len(parts) + 1, joined
            parts = []


def _name_of(requirement: str) -> str:
    match = _NAME.match(requirement)
    return match[1] if match and not match[1].endswith(ARCHIVES) else ""


def _is_url(requirement: str) -> bool:
    location = requirement.partition("@")[2] if _name_of(requirement) else requirement
    return bool(_REMOTE.match(location.lstrip()))
