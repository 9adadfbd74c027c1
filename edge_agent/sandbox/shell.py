"""Run the scripts of a task so that a failure within a pipe counts.

A shell gives `python train.py | tee log` the status of `tee`. The option `pipefail` reports the
crash, but it also fails `sort | head` and changes the result of `if seq 99999 | grep -q 5`.

So for bash, a check of `PIPESTATUS` is inserted after each pipe. The check runs a command that
fails, and then restores the status of the pipe. Bash thus decides whether the script stops, by the
rules of `-e`, and a script that continues takes the same branches as in a plain shell. A DEBUG trap
could not do this, because it cannot tell whether a pipe was a condition.

Other shells lack `PIPESTATUS`. They get `pipefail` for the scripts in which it is harmless.
Script files are never changed. See docs/tasks/runtime-environment.md.
"""

import re
from collections.abc import Iterator, Sequence

from edge_agent.sandbox.image import find_shell, resolve
from edge_agent.sandbox.shell_syntax import Statement, parse
from edge_agent.sandbox.shell_tokens import UnknownSyntaxError
from edge_agent.supervisor.container.layers import Layers
from intertie.model.variables import is_shell, script_index

_MAX_ARGUMENT_BYTES = 128 * 1024
"""The limit of Linux for one argument of a program."""
_HANDLES_PIPES = re.compile(r"^[^#\n]*[-+][a-zA-Z]*o +pipefail|\$\{?PIPESTATUS", re.MULTILINE)

# Inserted code has no line end, so line numbers stay the same. It calls no function of ours, so a
# script can export its functions. The redirections hide it from `set -x`.
_HAS_HIDDEN_FAILURE = (
    '{ _intertie_status=$? _intertie_codes=("${PIPESTATUS[@]}") _intertie_failure=0; '
    'for _intertie_code in "${_intertie_codes[@]}"; do '
    # A writer has exit code 141 if SIGPIPE ended it because its reader had finished.
    "case $_intertie_code in 0|141) ;; *) _intertie_failure=$_intertie_code;; esac; done; "
    "((_intertie_status == 0 && _intertie_failure != 0)); } 2>/dev/null"
)
_RESTORE_STATUS = '{ ((_intertie_status == 0)) || (exit "$_intertie_status") && :; } 2>/dev/null'
_EXIT = 'exit "$_intertie_failure"'
_FAIL = f"({_EXIT})"
_STOP_IF_ERREXIT = f"{_FAIL}; :"

_PIPEFAIL = "if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi; "
"""The subshell tries the option first, because an unknown option would end the shell."""
_PIPE = re.compile(r"(?<!\|)\|(?!\|)")
_FULL_READER = re.compile(r"\s*(tee|cat|sort|tail|wc|tr|gzip)(\s|;|$)")
_USES_STATUS = re.compile(r"\|\||\$\{?[?!]|[;\n]\s*(then|do)\s")
_NEGATION = re.compile(r"(^|[\s;(])!\s")


def with_pipe_checks(script: str, is_bash: bool) -> str:
    """Return a script that fails with a command in its pipes, as far as its shell allows."""
    if not _PIPE.search(script) or _HANDLES_PIPES.search(script):
        return script
    if is_bash and (checked := _insert_checks(script)) is not None:
        return checked
    return _PIPEFAIL + script if _is_pipefail_harmless(script) else script


def with_inline_pipe_checks(argv: Sequence[str], rootfs: Layers) -> tuple[str, ...]:
    """Apply `with_pipe_checks` to a command `sh -c SCRIPT`. Other commands are unchanged."""
    index = script_index(argv)
    if index == len(argv) or not is_shell(argv[0]):
        return tuple(argv)
    shell = _as_bash(argv[0], rootfs)
    script = with_pipe_checks(argv[index], is_bash=bool(shell))
    if script == argv[index]:
        return tuple(argv)
    # The first argument after the script is its `$0`.
    arguments = argv[index + 1 :] or argv[:1]
    return (*(shell or argv[:1]), *argv[1:index], script, *arguments)


def _as_bash(program: str, rootfs: Layers) -> tuple[str, ...]:
    """Return the command for bash if the shell is bash or can be replaced by it, or else ()."""
    name = program.rpartition("/")[2]
    target = resolve(rootfs, "/bin/sh").name if name == "sh" else name
    if target == "bash":
        return (program,)
    if name == "sh" and target == "dash" and (bash := find_shell(rootfs)).endswith("/bash"):
        # Dash does not expand braces, and its `echo` interprets backslashes.
        return (bash, "+B", "-O", "xpg_echo")
    return ()


def _insert_checks(script: str) -> str | None:
    """Return a script for bash with a check after each pipe, or None if that is not possible."""
    try:
        insertions = list(_block_insertions(parse(script), ends_script=True))
    except UnknownSyntaxError, RecursionError:
        return None
    parts = []
    position = 0
    for offset, text in sorted(insertions, key=lambda insertion: insertion[0]):
        parts += [script[position:offset], text]
        position = offset
    checked = "".join([*parts, script[position:]])
    return checked if len(checked.encode()) < _MAX_ARGUMENT_BYTES else None


def _block_insertions(block: list[Statement], ends_script: bool) -> Iterator[tuple[int, str]]:
    for statement in block:
        is_final = ends_script and statement is block[-1] and not statement.is_background
        yield from _statement_insertions(statement, is_final)


def _statement_insertions(statement: Statement, is_final: bool) -> Iterator[tuple[int, str]]:
    """Yield offsets in the script, each with the code to insert there.

    Args:
        statement: The statement whose pipes to check.
        is_final: Its status becomes the script's exit code, so a failure counts without `-e` too.
    """
    last = statement.pipelines[-1]
    closings = []
    for index, pipeline in enumerate(statement.pipelines):
        is_checked = pipeline.has_pipe and not (pipeline.is_negated or statement.is_background)
        if is_checked and pipeline is last:
            yield pipeline.start, "{ "
            closings.append(f"; {_check(_FAIL if is_final else _STOP_IF_ERREXIT)}; }}")
        elif is_checked and not statement.has_or:
            # Bash ignores `-e` before `&&`, so `a | b && c` becomes `a | b && { CHECK; c; }`.
            following = statement.pipelines[index + 1]
            yield following.start, f"{{ {_check(_EXIT if is_final else _STOP_IF_ERREXIT)}; "
            closings.append("; }")
        ends_script = is_final and pipeline is last and not pipeline.is_negated
        for body in pipeline.bodies:
            yield from _block_insertions(body, ends_script)
        for body in pipeline.functions:
            yield from _block_insertions(body, ends_script=False)
    yield last.end, "".join(reversed(closings))


def _check(on_failure: str) -> str:
    return f"if {_HAS_HIDDEN_FAILURE}; then {on_failure}; else {_RESTORE_STATUS}; fi"


def _is_pipefail_harmless(script: str) -> bool:
    """Return whether all readers read to the end, and no branch can depend on a pipe."""
    readers = _PIPE.split(script.strip())[1:]
    rest = "|".join(readers)
    if _NEGATION.search(script) or _USES_STATUS.search(rest):
        return False
    # After a failure before `&&`, the shell would skip a command and go on with the next statement.
    if "&&" in rest and re.search(r"[;\n]", rest):
        return False
    return all(_FULL_READER.match(reader) for reader in readers)
