"""Expand `${NAME}` in `run.env`, commands and URIs (docs/tasks/environments.md)."""

import re
from collections.abc import Mapping, Sequence

from intertie.errors import Reason, error, invalid
from intertie.model.uris import VARIABLE
from intertie.model.validate.limits import MAX_ENV_BYTES, MAX_URI_CHARS

_REFERENCE = re.compile(r"(\$?)\$\{([A-Za-z_]\w{0,255})(?::-([^{}$]*))?\}", re.ASCII)
_MAX_DEPTH = 32
_SHELLS = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})
_SCRIPT_OPTION = re.compile(r"-[A-Za-z]{0,8}c[A-Za-z]{0,8}")
_OPTION_WITH_VALUE = re.compile(r"[-+][A-Za-z]{0,8}[oO]|--rcfile|--init-file")


def expand_variables(
    env: Mapping[str, str], base: Mapping[str, str], prefix: str = "run.env."
) -> dict[str, str]:
    """Return `env` with each `${NAME}` and `${NAME:-default}` replaced.

    A name refers to another entry of `env`, or else to `base`. In its own value it refers to `base`
    and is empty if unset there, so that `PATH: /opt/bin:${PATH}` works. As in Kubernetes, a
    reference to an unknown name stays as it is, and `$${NAME}` is a literal `${NAME}`.

    Raises:
        IntertieError: TOO_LARGE if the values grow too much or are nested too deeply. The
            message names the entry after `prefix`.
    """
    done: dict[str, str] = {}
    added = 0

    def expand(name: str, parents: tuple[str, ...]) -> str:
        if name not in done:
            done[name] = _REFERENCE.sub(lambda match: replace(match, (*parents, name)), env[name])
        return done[name]

    def replace(match: re.Match[str], parents: tuple[str, ...]) -> str:
        nonlocal added
        escape, name, default = match.groups()
        if escape or (name not in env and name not in base and default is None):
            return match[0].removeprefix(escape)
        if len(parents) <= _MAX_DEPTH:
            is_own = name in env and name not in parents
            value = (expand(name, parents) if is_own else base.get(name)) or default or ""
            added += len(value)
            if added <= MAX_ENV_BYTES:
                return value
        raise error(Reason.TOO_LARGE, f"{prefix}{parents[0]}: is too large after expansion.")

    return {name: expand(name, ()) for name in env}


def expand_arguments(
    field: str, arguments: Sequence[str], env: Mapping[str, str], before: Sequence[str] = ()
) -> tuple[str, ...]:
    """Expand arguments as `expand_variables` does. `before` is the start of their command line.

    The script of `sh -c` is left to the shell, because it can assign variables before it uses them.
    """
    words = (*before, *arguments)
    script = script_index(words) - len(before)
    templates = {f"[{i}]": text for i, text in enumerate(arguments) if i != script}
    expanded = expand_variables(templates, env, field)
    return tuple(expanded.get(f"[{i}]", text) for i, text in enumerate(arguments))


def is_shell(program: str) -> bool:
    """Return whether a name or path is that of a POSIX shell."""
    return program.rpartition("/")[2] in _SHELLS


def script_index(words: Sequence[str]) -> int:
    """Return where a command line has the script of `sh -c`, or its length if it has none."""
    follows_shell = has_script = False
    for i, word in enumerate(words):
        is_option = word.startswith(("-", "+")) or _OPTION_WITH_VALUE.fullmatch(words[i - 1])
        if follows_shell and is_option:
            has_script |= bool(_SCRIPT_OPTION.fullmatch(word))
        elif has_script:
            return i
        else:
            follows_shell = is_shell(word)
    return len(words)


def expand_uri(field: str, uri: str, env: Mapping[str, str]) -> str:
    """Replace each `${NAME}` with a variable of the run. Raises INVALID_FIELD if one is unset."""
    values = expand_variables(env, {}) if VARIABLE.search(uri) else {}
    if sum(len(values.get(name, "")) for name in VARIABLE.findall(uri)) > MAX_URI_CHARS:
        raise invalid(f"{field}.uri", f"is longer than {MAX_URI_CHARS} characters after expansion")
    uri = VARIABLE.sub(lambda found: values.get(found[1], found[0]), uri)
    if unset := VARIABLE.search(uri):
        raise invalid(f"{field}.uri", f"the variable {unset[1]} is not set in run.env")
    return uri
