"""Parse TOML files, and find the line of a setting for an error message."""

import tomllib
from collections.abc import Sequence
from typing import Any

from intertie.base.text_input import check_size, decode_text
from intertie.errors import IntertieError, Reason, error
from intertie.model.lookalikes import lookalike_hint

_MARKER = "intertie-marks-this-line"


def parse_toml(data: bytes, source: str) -> tuple[str, dict[str, Any]]:
    """Return the text of a file and its values.

    Raises:
        IntertieError: CONFIG_INVALID.
    """
    try:
        check_size(data, source)
        text = decode_text(data, source)
    except IntertieError as exc:
        raise error(Reason.CONFIG_INVALID, exc.message, remedy=exc.remedy) from None
    try:
        return text, tomllib.loads(text)
    except tomllib.TOMLDecodeError as exc:
        # Before Python 3.14, only the message has the line.
        number = str(exc).rpartition("(at line ")[2].partition(",")[0]
        line = text.split("\n")[int(number) - 1] if number.isdecimal() else ""
        problem = f"{exc}{lookalike_hint(line)}"
    except RecursionError:
        problem = "it is nested too deeply"
    raise error(
        Reason.CONFIG_INVALID, f"{source} is not valid TOML: {problem}.", remedy="Fix that line."
    )


def toml_place(source: str, text: str, keys: Sequence[str | int]) -> str:
    """Return `SOURCE:LINE` for a value in valid TOML, or `SOURCE` if the file does not set it.

    Neither TOML library reports positions. So this replaces the value, and looks for the change.
    """
    import tomlkit  # slow to import

    try:
        table: Any = tomlkit.parse(text)
        document = table
        for key in keys[:-1]:
            table = table[key]
        if isinstance(table[keys[-1]], dict):
            return source
        table[keys[-1]] = _MARKER
    except (LookupError, TypeError, ValueError):
        return source
    line = tomlkit.dumps(document).partition(_MARKER)[0].count("\n") + 1
    return f"{source}:{line}"
