"""Carry an exception from a worker to the caller, who does not trust it."""

import builtins
import functools
import traceback
from contextlib import suppress
from subprocess import CalledProcessError
from typing import Any, NoReturn, cast

from intertie.functions import codec
from intertie.functions.protocol import MAX_EXCEPTION_BYTES
from intertie.terminal import escape

_NEVER_RAISED = (SystemExit, KeyboardInterrupt, GeneratorExit, StopIteration, StopAsyncIteration)
"""These would end the caller's program or loop instead of reporting an error."""
_MAX_TEXT, _MAX_BASES, _MAX_GROUP_DEPTH = 200_000, 50, 4


class RemoteError(Exception):
    """An exception whose type cannot be raised locally, or the traceback in a `__cause__`."""


class WorkerError(Exception):
    """A call has no result: its worker did not start, crashed, was lost or sent invalid data."""


class _InertMethods:
    """Replaces the methods of a library's exception that Python calls unasked."""

    def __str__(self) -> str:
        return str(vars(self).get("_remote_message", ""))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"The worker did not send {name!r}. Read it inside the function.")

    def __setattr__(self, name: str, value: object) -> None:
        BaseException.__setattr__(cast("BaseException", self), name, value)

    def __bool__(self) -> bool:
        return True

    def __del__(self) -> None:
        """A finalizer could delete a file that the region has named."""


@functools.cache
def inert_subclass(cls: type) -> type:
    """Return a class that `except cls` catches, and that prints without the library's code."""
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    return type(cls.__name__, (_InertMethods, cls), names)


def encode_exception(exc: BaseException) -> bytes:
    """Encode an exception with its base classes. Arguments that `codec` lacks become text."""
    classes = [(cls.__module__, cls.__qualname__) for cls in type(exc).__mro__]
    below_worker = exc.__traceback__ and exc.__traceback__.tb_next
    lines = traceback.format_exception(type(exc), exc, below_worker) if below_worker else []
    message = str(traceback.TracebackException.from_exception(exc))  # survives a broken __str__
    details = b""
    with suppress(Exception):
        args = exc.__reduce__()[1] if isinstance(exc, OSError) else exc.args  # with the file name
        if isinstance(exc, ExceptionGroup):
            args = (exc.message, [encode_exception(each) for each in exc.exceptions])
        details = codec.encode((args, _encodable(vars(exc))))
    details = details if len(details) <= MAX_EXCEPTION_BYTES // 2 else b""
    return codec.encode((classes, _shorten(message), _shorten("".join(lines)), details))


def _encodable(attributes: dict[str, object]) -> dict[str, object]:
    kept = {}
    for name, value in attributes.items():
        with suppress(Exception):  # An open response must not cost the status code beside it.
            codec.encode(value)
            kept[name] = value
    return kept


def _shorten(text: str) -> str:
    omitted, half = len(text) - _MAX_TEXT, _MAX_TEXT // 2
    return f"{text[:half]} [{omitted} characters omitted] {text[-half:]}" if omitted > 0 else text


def decode_exception(data: bytes, find_class: codec.FindClass, depth: int = 0) -> Exception:
    """Rebuild an untrusted exception as its first class that is built in or can be found."""
    classes, message, trace, details = codec.decode(data, find_class)
    args: tuple[Any, ...] = (message,)
    state: dict[str, object] = {}
    with suppress(Exception):  # The details may be missing, or use a class that is not known here.
        args, state = codec.decode(details, find_class)
    if (type(args), type(message), type(trace), type(classes)) != (tuple, str, str, list):
        raise ValueError("an exception has wrong parts")
    exc: Exception = RemoteError(_printable(f"{classes[0][1]}: {message}"))
    for i, (module, name) in enumerate(classes[:_MAX_BASES]):
        with suppress(Exception):  # The next base class may exist and accept the arguments.
            cls = vars(builtins)[name] if module == "builtins" else find_class(module, name)
            if issubclass(cls, Exception) and not issubclass(cls, _NEVER_RAISED):
                is_exact = i == 0 and not issubclass(cls, SyntaxError)  # It could quote any file.
                if is_exact and issubclass(cls, ExceptionGroup):
                    members = args[1] if depth < _MAX_GROUP_DEPTH else []
                    args = (args[0], [decode_exception(m, find_class, depth + 1) for m in members])
                if issubclass(cls, _InertMethods):
                    state = {key: value for key, value in state.items() if not _is_method(cls, key)}
                    state["_remote_message"] = message
                    exc = _build(cls, args if is_exact else exc.args, state)
                elif is_exact or cls is not Exception:
                    exc = _build(cls, args, state) if is_exact else _build(cls, exc.args, {})
                break
    if trace:
        exc.__cause__ = RemoteError(_printable(f"on the worker:\n{trace}".rstrip()))
    return exc


def _is_method(cls: type, name: str) -> bool:
    return callable(getattr(cls, name, None))


def _build(cls: type[Exception], args: tuple[object, ...], state: dict[str, object]) -> Exception:
    """Create an exception. Only a built-in constructor runs."""
    base: Any = next(each for each in cls.__mro__ if each.__module__ == "builtins")
    exc: Exception = base.__new__(cls, *map(_printable, args))
    base.__init__(exc, *map(_printable, args))
    if (
        isinstance(exc, UnicodeDecodeError | UnicodeEncodeError | UnicodeTranslateError)
        and exc.start < 0
    ):
        raise ValueError("negative position")  # `str` would read out of bounds (CPython gh-123378).
    names = (name for name in state if not hasattr(Exception, name) and name[:2] != "__")
    vars(exc).update({name: _printable(state[name]) for name in names})
    if isinstance(exc, CalledProcessError) and type(exc.returncode) is not int:
        raise ValueError("wrong exit code")  # `str` would expand a `Decimal` such as 1e999999999.
    str(exc)  # Raises if the message needs an attribute that could not be sent.
    return exc


def _printable(value: object) -> object:
    text = escape(str(value), keep="\n\t")
    return value if text == str(value) else text
