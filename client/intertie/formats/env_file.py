"""Read a `.env` file, and separate its credentials from its other variables."""

import io
import re
from dataclasses import dataclass, field
from pathlib import Path

from dotenv import dotenv_values
from dotenv.parser import parse_stream

from intertie.base.text_input import read_bytes
from intertie.errors import invalid
from intertie.model.validate.credentials import is_credential

_LIKELY_CREDENTIAL = re.compile(
    r"(^|_)(SECRET|PASSWORD)_|_(KEY|PASS|PWD|PAT|DSN|AUTH|SALT|WEBHOOK(_URL)?)$", re.IGNORECASE
)
"""Names that `run.env` accepts, but that usually hold a credential in such a file."""


@dataclass(frozen=True, slots=True)
class EnvFile:
    """`variables` keep references such as `${NAME}`, so that none copies a secret into the spec."""

    variables: dict[str, str]
    secrets: dict[str, str] = field(repr=False)


def read_env_file(path: Path) -> EnvFile:
    """Read a file in the syntax of python-dotenv. Errors never quote a value."""
    try:
        text = read_bytes(path).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise invalid(str(path), "is not UTF-8 text", remedy="Save it as UTF-8.") from None
    written = {}
    for binding in parse_stream(io.StringIO(text, newline=None)):
        if binding.key is None and not binding.error:
            continue
        if binding.key is None or binding.value is None or not binding.key.isidentifier():
            original = binding.original.string
            blank_lines = original.removesuffix(original.lstrip()).count("\n")
            problem = f"line {binding.original.line + blank_lines} is not NAME=VALUE"
            raise invalid(str(path), problem, remedy="Correct it, or start it with #.")
        written[binding.key] = binding.value
    expanded = dotenv_values(stream=io.StringIO(text, newline=None))
    secrets = {
        name: expanded[name] or ""
        for name, value in written.items()
        if _is_secret(name, value) or _is_secret(name, expanded[name] or "")
    }
    return EnvFile({name: written[name] for name in written if name not in secrets}, secrets)


def _is_secret(name: str, value: str) -> bool:
    return is_credential("SECRET" if _LIKELY_CREDENTIAL.search(name) else name, value)
