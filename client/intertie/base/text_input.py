"""Read the files that people write, save and export.

All of them become text here. A byte order mark selects UTF-8 or UTF-16, as Windows programs write
them, and a file without one is UTF-8. No other encoding is guessed.
"""

import sys
from collections.abc import Generator
from functools import partial
from itertools import islice
from pathlib import Path

import webencodings

from intertie.errors import IntertieError, Reason, error

MAX_FILE_BYTES = 1 << 20
"""The limit of a file that a person writes by hand."""
MAX_LINE_CHARS = 16 << 20
"""The limit of one line in an export, which may have any number of lines."""
_BLOCK_BYTES = 1 << 16


def decode_text(data: bytes, source: str, errors: str = "strict") -> str:
    """Return the text of a file. `errors` is as in `bytes.decode`.

    Raises:
        IntertieError: INVALID_FIELD, naming `source` and the line.
    """
    try:
        text: str = webencodings.decode(data, webencodings.UTF8, errors)[0]
    except UnicodeDecodeError as exc:
        raise _not_text(source, 1, exc) from None
    return text


def read_bytes(path: Path, max_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Return the content of a file. Raises NOT_FOUND, or TOO_LARGE without reading all of it."""
    try:
        if path.stat().st_size > max_bytes:
            raise _too_large(str(path), max_bytes)
        data = read_start(path, max_bytes)
    except OSError as exc:
        raise _unreadable(path, exc) from None
    check_size(data, str(path), max_bytes)
    return data


def read_start(path: Path, max_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Return a file, or enough of it for `check_size` to refuse it. Raises OSError."""
    with path.open("rb") as file:
        blocks = iter(partial(file.read, _BLOCK_BYTES), b"")
        return b"".join(islice(blocks, max_bytes // _BLOCK_BYTES + 1))


def read_text(path: Path, max_bytes: int = MAX_FILE_BYTES) -> str:
    """Return the text of a file. Raises as `read_bytes` and `decode_text` do."""
    return decode_text(read_bytes(path, max_bytes), str(path))


def read_stdin(max_bytes: int = MAX_FILE_BYTES) -> str:
    """Return the text of standard input, which is often a file. Raises like `read_text`."""
    data = sys.stdin.buffer.read(max_bytes + 1)
    check_size(data, "stdin", max_bytes)
    return decode_text(data, "stdin")


def read_stdin_line() -> str:
    """Return one line that is pasted or piped in, without the space around it."""
    # In UTF-16, the line ends after the first byte of its line feed.
    return decode_text(sys.stdin.buffer.readline(MAX_FILE_BYTES), "stdin", "ignore").strip()


def read_lines(path: Path, errors: str = "strict") -> Generator[str]:
    """Yield the lines of a file of any size, without their line feeds. Raises like `read_text`."""
    number, rest = 1, ""
    try:
        with path.open("rb") as file:
            blocks = iter(partial(file.read, _BLOCK_BYTES), b"")
            for text in webencodings.iter_decode(blocks, webencodings.UTF8, errors)[0]:
                if "\n" in text:
                    *lines, rest = (rest + text).split("\n")
                    number += len(lines)
                    yield from lines
                else:
                    rest += text
                if len(rest) > MAX_LINE_CHARS:
                    message = f"{path}:{number}: has more than {MAX_LINE_CHARS} characters."
                    raise error(Reason.TOO_LARGE, message)
    except OSError as exc:
        raise _unreadable(path, exc) from None
    except UnicodeDecodeError as exc:
        raise _not_text(str(path), number, exc) from None
    if rest:
        yield rest


def check_size(data: bytes, source: str, max_bytes: int = MAX_FILE_BYTES) -> None:
    """Raise TOO_LARGE if `data`, which may be only the start of a file, exceeds the limit."""
    if len(data) > max_bytes:
        raise _too_large(source, max_bytes)


def _too_large(source: str, max_bytes: int) -> IntertieError:
    return error(Reason.TOO_LARGE, f"{source} has more than {max_bytes} bytes, the limit.")


def _unreadable(path: Path, exc: OSError) -> IntertieError:
    return error(Reason.NOT_FOUND, f"{path}: {exc.strerror}.", remedy="Check the path.")


def _not_text(source: str, first_line: int, exc: UnicodeDecodeError) -> IntertieError:
    line = first_line + exc.object.count(b"\n", 0, exc.start)
    return error(
        Reason.INVALID_FIELD,
        f"{source}:{line}: byte 0x{exc.object[exc.start]:02X} is not valid {exc.encoding.upper()}.",
        remedy="Save the file with the encoding UTF-8. If it is binary, encode it with base64.",
        metadata={"line": str(line)},
    )
