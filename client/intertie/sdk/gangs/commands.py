"""List the commands of a shell script without running it, and read the files that they name."""

import ast
import posixpath
import re
import shlex
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from intertie.base import lookup

ReadFile = Callable[[str], bytes | None]
"""Returns the start of a file in the task's work directory, or None if there is no such file."""

MAX_FILE_BYTES = 256 << 10
_MAX_FILES = 200
_MAX_DEPTH = 3
SHELLS = frozenset({"sh", "bash", "dash", "zsh", "source", "."})
_SHELL_SHEBANG = re.compile(r"#!.*\b(ba|da|z)?sh\b")
_PYTHON = re.compile(r"(.*/)?python[\d.]*")
_PREFIX = re.compile(
    r"\w+=.*|-.*|\d+[smhd]?|[{!]?|if|then|else|do|exec|env|time|timeout|nice|nohup|stdbuf"
    rf"|{_PYTHON.pattern}|uv|poetry|pixi|hatch|run"
)
"""Words that can precede the name of the program that a command runs."""
_WORK_DIR = re.compile(r"^(\$INTERTIE_WORK_DIR|\$\{INTERTIE_WORK_DIR\}|\$PWD|/intertie/work)/")
_OPERATORS = ";&|\n"


@dataclass(frozen=True, slots=True)
class ScriptCommand:
    """A simple command. In `A=1 python -u train.py`, `program` is `train.py`."""

    prefix: tuple[str, ...]
    program: str
    arguments: tuple[str, ...]

    @property
    def name(self) -> str:
        """The program without its directory."""
        return self.program.rpartition("/")[2]

    @property
    def is_python(self) -> bool:
        """Whether `program` is a Python file or module, or the code of `python -c`."""
        return self.program.endswith(".py") or any(map(_PYTHON.fullmatch, self.prefix))

    @property
    def is_interpreted(self) -> bool:
        """Whether Python or a package manager starts `program`, and not the kernel."""
        return any(word == "run" or _PYTHON.fullmatch(word) for word in self.prefix)


class ScriptReader:
    """Follows a script into the files that it names. `cwd` is where the script starts."""

    def __init__(self, read_file: ReadFile, cwd: str) -> None:
        self._read_file = read_file
        self._directories = [cwd, "", "src"]

    def commands(self, script: str, depth: int = _MAX_DEPTH) -> Iterator[ScriptCommand]:
        """Yield each command, also those of the shell scripts that it runs."""
        for words in filter(None, _split(script)):
            prefix = tuple(takewhile(_PREFIX.fullmatch, words))
            program, *arguments = words[len(prefix) :] or [""]
            command = ScriptCommand(prefix, program, tuple(arguments))
            yield command
            if program == "cd" and arguments:
                self._directories.insert(0, self._join(self._directories[0], arguments[0]))
            if depth and self.is_shell(command):
                for word in (program, *arguments):
                    inner = word if re.search(r"\s", word) else self.text(word)
                    yield from self.commands(inner or "", depth - 1)

    def is_shell(self, command: ScriptCommand) -> bool:
        """Return whether a command is a shell or a shell script."""
        if command.name in SHELLS or command.name.endswith(".sh"):
            return True
        text = self.text(command.program) if "/" in command.program else None
        return bool(text and _SHELL_SHEBANG.match(text))

    def text(self, name: str) -> str | None:
        """Return the text of a file that a command names, or None if the task has none."""
        found = self._find([name])
        return found[1] if found else None

    def sources(self, command: ScriptCommand) -> Iterator[str]:
        """Yield the files that a command names and the modules that they import.

        Python code loses its comments and docstrings, which often describe how else to start it.
        """
        words = (command.program, *command.arguments)
        waiting = [[word.rpartition("=")[2]] for word in reversed(words)]
        if command.is_python:
            waiting.append(_module_files(command.program, ""))
        seen: set[str] = set()
        while waiting and len(seen) < _MAX_FILES:
            found = self._find(waiting.pop())
            if found is None or found[0] in seen:
                continue
            path, text = found
            seen.add(path)
            tree = _parse_python(text) if path.endswith(".py") else None
            if tree is None:
                yield text
                continue
            yield "\n".join(_code_words(tree))
            directory = posixpath.dirname(path)
            waiting += [_module_files(module, directory) for module in _imports(tree)]

    def _find(self, names: Iterable[str]) -> tuple[str, str] | None:
        for name in names:
            for directory in self._directories:
                path = self._join(directory, name)
                if (content := self._read_file(path)) is not None:
                    return path, content.decode(errors="replace")
        return None

    @staticmethod
    def _join(directory: str, name: str) -> str:
        if _WORK_DIR.match(name):
            return posixpath.normpath(_WORK_DIR.sub("", name))
        return posixpath.normpath(posixpath.join(directory, name))


def read_below(directory: Path, name: str) -> bytes | None:
    """Read a local file as a `ReadFile` does. Files outside of `directory` do not count."""
    with suppress(OSError, ValueError, RuntimeError):
        path = (directory / name).resolve()
        if path.is_relative_to(directory.resolve()) and lookup.is_file(path):
            with path.open("rb") as file:
                return file.read(MAX_FILE_BYTES)
    return None


def _split(script: str) -> list[list[str]]:
    """Split a shell script into the words of its commands, up to the first unbalanced quote."""
    # shlex would drop the end of the line together with a comment.
    text = re.sub(r"(?m)(^|[ \t])#.*", "", script.replace("\\\n", " "))
    lexer = shlex.shlex(text, posix=True, punctuation_chars=_OPERATORS)
    lexer.whitespace = " \t\r()"
    lexer.whitespace_split = True
    lexer.commenters = ""
    commands: list[list[str]] = [[]]
    with suppress(ValueError):
        for word in lexer:
            if word and not word.strip(_OPERATORS):
                commands.append([])
            else:
                commands[-1].append(word)
    return commands


def _parse_python(text: str) -> ast.Module | None:
    with warnings.catch_warnings(), suppress(SyntaxError, ValueError, RecursionError, MemoryError):
        warnings.simplefilter("ignore")  # They are about the user's code, such as a bad escape.
        return ast.parse(text)
    return None


def _code_words(tree: ast.Module) -> Iterator[str]:
    """Yield the names and the quoted strings of a module, except docstrings."""
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant):
            if node not in docstrings and isinstance(node.value, str):
                yield repr(node.value)
        elif isinstance(node, ast.Import | ast.ImportFrom):
            yield ast.unparse(node)
        else:
            yield from (value for _, value in ast.iter_fields(node) if isinstance(value, str))


def _imports(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = "." * node.level + (node.module or "")
            yield package
            yield from (f"{package.removesuffix('.')}.{alias.name}" for alias in node.names)


def _module_files(module: str, directory: str) -> list[str]:
    """Return where a module may be that a file in `directory` imports."""
    name = module.lstrip(".")
    parents = "../" * (len(module) - len(name) - 1)
    path = name.replace(".", "/")
    stems = (posixpath.join(directory, parents + path), path)
    return [stem + end for stem in stems for end in (".py", "/__main__.py", "/__init__.py")]
