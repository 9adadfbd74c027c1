"""Refuse a script that was saved on Windows, before a shell misreads it.

A shell takes a carriage return, or a byte order mark, for part of a word. `set -e` then has no
effect, and the task can succeed after an error. The upload is never changed, because the same
bytes may be meant elsewhere in it.
"""

import re
import shlex
from collections.abc import Iterator

from intertie.errors import invalid
from intertie.model.builds import builds_of
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.variants import variant_specs
from intertie.sdk.gangs.commands import SHELLS, ReadFile, ScriptCommand, ScriptReader

_TAKES_A_VALUE = re.compile(r"[-+][a-zA-Z]*[oO]")
_RUNS_TEXT = re.compile(r"-[a-zA-Z]*c[a-zA-Z]*")


def check_scripts(spec: TaskSpec, read_file: ReadFile | None) -> None:
    """Raise INVALID_FIELD if a shell or the kernel would misread a script that the task runs.

    `read_file` is None if the task has no files, or if they were uploaded earlier.
    """
    for each in variant_specs(spec):
        for field, script in _scripts(each.run):
            if "\r\n" in script and (field != "run.command" or _is_for_shell(each.run)):
                remedy = "End its lines with LF alone."
                raise invalid(field, "has Windows line ends (CRLF)", remedy=remedy)
            if read_file is not None:
                _check_files(field, script, ScriptReader(read_file, each.run.cwd))


def _scripts(run: RunSpec) -> Iterator[tuple[str, str]]:
    words = [*run.entrypoint, *run.command]
    yield "run.command", " ".join(run.command) if run.shell else shlex.join(words)
    if run.setup:
        yield "run.setup", run.setup
    for field, build in builds_of(run).items():
        yield f"{field}.script", build.script


def _is_for_shell(run: RunSpec) -> bool:
    if run.shell:
        return True
    program, option, text = (*run.command, "", "", "")[:3]
    is_shell = program.rpartition("/")[2] in SHELLS
    return is_shell and _RUNS_TEXT.fullmatch(option) is not None and "\r\n" in text


def _check_files(field: str, script: str, reader: ScriptReader) -> None:
    for command in reader.commands(script):
        name = _script_of(command)
        text = reader.text(name) if name else None
        if not text:
            continue
        is_shell_script = reader.is_shell(command)
        if problem := _problem(text, is_shell_script=is_shell_script):
            raise invalid(
                field,
                f"{name[:120]} {problem}, which Linux would misread",
                remedy=f"Save it as UTF-8 with LF line ends, or run: dos2unix {shlex.quote(name)}",
            )


def _script_of(command: ScriptCommand) -> str:
    """Return the file that a command executes itself or gives to a shell, or ""."""
    if command.name not in SHELLS:
        return command.program if "/" in command.program and not command.is_interpreted else ""
    arguments = iter(command.arguments)
    for word in arguments:
        if _RUNS_TEXT.fullmatch(word):
            return ""
        if _TAKES_A_VALUE.fullmatch(word):
            next(arguments, "")
        elif not word.startswith(("-", "+")):
            return word
    return ""


def _problem(text: str, *, is_shell_script: bool) -> str:
    """Other interpreters accept CRLF, so only their `#!` line, which the kernel reads, counts."""
    if not (is_shell_script or text.removeprefix("\ufeff").startswith("#!")):
        return ""
    if text.startswith(("\ufeff", "\ufffd\ufffd")):
        return "starts with a byte order mark"
    # A self-extracting script has binary data after its commands.
    commands = text.partition("\0")[0].partition("\ufffd" * 2)[0]
    lines = commands if is_shell_script else "".join(text.partition("\n")[:2])
    return "has Windows line ends (CRLF)" if "\r\n" in lines else ""
