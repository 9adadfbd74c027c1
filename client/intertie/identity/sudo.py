"""Root does not work in a server's directory. A child process does, as the server's user (ADR 58).

That user can replace any path there with a link or a FIFO. The kernel refuses whatever the user
could not do, and root kills a child that makes no progress, so the work needs no checks of its own.

Root sends a pickled function with its arguments. The user may take over the child, so the child
answers only with plain data, which must match the function's return annotation. A path does not.
"""

import errno
import io
import os
import pickle
import shutil
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any, ParamSpec, Self, TypeVar, cast, get_args, get_type_hints

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.base import lookup
from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import FieldViolation, Reason, error

P = ParamSpec("P")
T = TypeVar("T")

RelativeName = Annotated[str, msgspec.Meta(pattern=r"\A[^./\0][^/\0]*(/[^./\0][^/\0]*)*\Z")]
"""A path that stays below a directory, because no part of it is empty or starts with a dot."""
IDLE_LIMIT_S = 60.0
"""A child makes progress if it answers, or if it reads or writes another MiB."""
DATABASE_IDLE_LIMIT_S = 900.0
"""For work that waits while a database builds its indexes, or while a disk writes a whole store."""
CHUNK_BYTES = 1 << 20
MAX_MESSAGE_BYTES = 64 << 20
LENGTH_BYTES = 4
_MAX_LINKS = 40
_is_server = threading.Event()


class ChildProgress(msgspec.Struct, tag=True):
    """The child is still reading or writing."""


class ChildValue(msgspec.Struct, tag=True):
    """The result of a function, or one item of a generator."""

    value: msgspec.Raw


class ChildDone(msgspec.Struct, tag=True):
    """The function has ended."""


class ChildError(msgspec.Struct, tag=True):
    """The function has raised an IntertieError."""

    reason: Reason
    message: str
    remedy: str = ""
    fields: tuple[FieldViolation, ...] = ()
    metadata: Mapping[str, str] = {}


class ChildDiskError(msgspec.Struct, tag=True):
    """The function has raised an OSError, or without `code` a StoreUnavailableError."""

    message: str
    code: int | None = None
    filename: str | None = None


ChildMessage = ChildProgress | ChildValue | ChildDone | ChildError | ChildDiskError
_MESSAGE_TYPE = cast("type[ChildMessage]", ChildMessage)


@contextmanager
def working_as_server() -> Iterator[None]:
    """Declare that this process is the server itself, so it keeps its user even if that is root."""
    _is_server.set()
    try:
        yield
    finally:
        _is_server.clear()


def call_as_owner(path: Path, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function as the user who controls `path`. See `ServerUser`."""
    with ServerUser(path) as user:
        return user.call(function, *args, **kwargs)


def read_as_owner(file: Path) -> bytes:
    """Read a configuration file as the user who controls it. Raises OSError."""
    with ServerUser(file) as user:
        if user.owner is None:
            return file.read_bytes()
        return b"".join(user.iterate(read_chunks, file, MAX_MESSAGE_BYTES))


class ServerUser:
    """Calls functions as the first user other than root who controls one of `paths`.

    Without such a user, or if this process is not root, it calls them directly. Otherwise one child
    serves all calls until the context ends. The functions must be defined at the top of a module.
    Their arguments can include open files.

    The methods raise the IntertieError, OSError or StoreUnavailableError of the function. They
    raise PERMISSION_DENIED for a file that the user may not access, and DEADLINE_EXCEEDED if the
    child makes no progress for `idle_limit_s`.

    Attributes:
        owner: The IDs of the user and the group, or None if the functions are called directly.
    """

    def __init__(self, *paths: Path, idle_limit_s: float | None = None) -> None:
        self.owner = next(filter(None, map(owner_of_path, paths)), None)
        self._path = paths[-1]
        self._idle_limit_s = idle_limit_s or IDLE_LIMIT_S
        self._child: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._is_busy = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of a function."""
        if self.owner is None:
            return function(*args, **kwargs)
        result_type = get_type_hints(function, include_extras=True)["return"]
        values: Iterator[T] = self._request(result_type, function, args, kwargs)
        for value in values:
            for _ in values:
                raise self._invalid_answer("two results")
            return value
        raise self._invalid_answer("no result")

    def iterate(
        self, function: Callable[P, Iterator[T]], *args: P.args, **kwargs: P.kwargs
    ) -> Iterator[T]:
        """Yield the items of a generator function. The next call abandons the remaining ones."""
        if self.owner is None:
            return function(*args, **kwargs)
        [item_type] = get_args(get_type_hints(function, include_extras=True)["return"])
        return self._request(item_type, function, args, kwargs)

    def open(self, path: Path, destination: Path) -> io.BufferedReader:
        """Open a regular file for a copy into the directory `destination`.

        Raises:
            OSError: Also ENOSPC if it cannot fit there. A sparse file can have any size.
        """
        if self.owner is None:
            return path.open("rb")
        chunks = self.iterate(read_chunks, path, shutil.disk_usage(destination).free)
        reader: io.BufferedReader = io.BufferedReader(_ChunkReader(chunks))
        reader.peek()  # This raises the error of a missing file.
        return reader

    def _request(
        self, value_type: type[T], function: object, args: object, kwargs: object
    ) -> Iterator[T]:
        if self._is_busy:
            self._stop()
        connection = self._connect()
        self._is_busy = True
        request = _RequestPickler((function, args, kwargs))
        self._send(connection, request)
        while True:
            message = self._decode(self._receive(connection), _MESSAGE_TYPE)
            if isinstance(message, ChildValue):
                yield self._decode(message.value, value_type)
            elif not isinstance(message, ChildProgress):
                break
        self._is_busy = False
        if not isinstance(message, ChildDone):
            raise _exception_of(message)

    def _connect(self) -> socket.socket:
        if self._child is None:
            assert self.owner is not None, "only another user needs a child"
            ours, theirs = socket.socketpair()
            ours.settimeout(self._idle_limit_s)
            module = "intertie.identity.sudo_child"
            command = (sys.executable, "-P", "-m", module, *map(str, self.owner))
            with theirs:
                # In its own session, the child cannot type into root's terminal (TIOCSTI).
                process = subprocess.Popen(
                    command,
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    start_new_session=True,
                )
            self._child = (process, ours)
        return self._child[1]

    def _stop(self) -> None:
        if self._child is not None:
            process, connection = self._child
            self._child = None
            process.kill()
            connection.close()
            with suppress(subprocess.TimeoutExpired):  # A hung file system can delay the signal.
                process.wait(self._idle_limit_s)

    def _send(self, connection: socket.socket, request: "_RequestPickler") -> None:
        try:
            socket.send_fds(connection, [len(request.data).to_bytes(LENGTH_BYTES)], request.files)
            connection.sendall(request.data)
        except OSError as exc:
            raise self._lost_child(exc) from None

    def _receive(self, connection: socket.socket) -> bytes:
        try:
            length = int.from_bytes(receive_exactly(connection, LENGTH_BYTES))
            if length > MAX_MESSAGE_BYTES:
                raise self._invalid_answer(f"{length} bytes")
            return receive_exactly(connection, length)
        except (OSError, EOFError) as exc:
            raise self._lost_child(exc) from None

    def _decode(self, data: bytes | msgspec.Raw, value_type: type[T]) -> T:
        try:
            return msgspec.msgpack.decode(data, type=value_type, dec_hook=_from_pem)
        except (msgspec.DecodeError, ValueError) as exc:
            raise self._invalid_answer(str(exc)) from None

    def _lost_child(self, cause: Exception) -> Exception:
        if not isinstance(cause, TimeoutError):
            message = f"The process that works in {self._path} was killed, or has crashed."
            return error(Reason.WRONG_STATE, message, remedy="Repeat the command.")
        return error(
            Reason.DEADLINE_EXCEEDED,
            f"The work in {self._path} has made no progress for {self._idle_limit_s:g}s.",
            remedy="Check its disk, and remove any FIFO there. Then repeat the command.",
        )

    def _invalid_answer(self, problem: str) -> Exception:
        message = f"The process that works in {self._path} gave an invalid answer: {problem}."
        return error(Reason.WRONG_STATE, message, remedy="Check who has changed that directory.")


def owner_of_path(path: Path) -> tuple[int, int] | None:
    """If this process is root, return the user and group IDs of another user who controls a path.

    That is the owner of the last entry that exists, or the user who can redirect a link on the way.
    Root can keep a service in the home of the operator, so the caller of sudo controls only the
    entries that they own.
    """
    if sys.platform != "linux" or os.geteuid() != 0 or _is_server.is_set():
        return None
    operator = os.environ.get("SUDO_UID")
    path = path.absolute()
    for _ in range(_MAX_LINKS):
        *parents, last = statuses = _statuses_along(path)
        parent = parents[-1] if parents else last
        is_link = stat.S_ISLNK(last.st_mode)
        is_complete = len(statuses) == len(path.parts)
        # Whoever owns a directory can put a link there to any file, also a hard link.
        is_plain = stat.S_ISDIR(last.st_mode) or (stat.S_ISREG(last.st_mode) and last.st_nlink == 1)
        for status in (last,) if is_plain else (parent, last):
            is_trusted = str(status.st_uid) == operator and (is_link or not is_complete)
            if status.st_uid != 0 and not is_trusted:
                return status.st_uid, status.st_gid
        if not is_link:
            return None
        link = Path(*path.parts[: len(statuses)])
        path = Path(link.parent, link.readlink(), *path.parts[len(statuses) :])
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))


def writer_path(file: Path) -> Path:
    """Return the path whose owner can replace a file. In a directory of root, only root can."""
    return file if lookup.is_symlink(file) or owner_of_path(file.parent) else file.parent


def _statuses_along(path: Path) -> list[os.stat_result]:
    """Describe each entry up to the first link. Descriptors keep a swap from hiding an owner."""
    descriptors = [os.open("/", os.O_PATH)]
    try:
        # NFS can refuse root, which then cannot work there either.
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            for name in path.parts[1:]:
                descriptors.append(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptors[-1]))
        return [os.fstat(each) for each in descriptors]
    finally:
        for each in descriptors:
            os.close(each)


def read_chunks(path: Path, max_bytes: int) -> Iterator[bytes]:
    """Yield a regular file, up to the size that it has at the start. Raises OSError."""
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "Not a regular file", str(path))
        if status.st_size > max_bytes:
            problem = f"{os.strerror(errno.ENOSPC)} for a copy of {status.st_size} bytes"
            raise OSError(errno.ENOSPC, problem, str(path))
        while chunk := file.read(min(CHUNK_BYTES, status.st_size - file.tell())):
            yield chunk


def receive_exactly(connection: socket.socket, size: int) -> bytes:
    """Receive `size` bytes. Raises EOFError or OSError."""
    data = bytearray()
    while len(data) < size:
        if not (chunk := connection.recv(size - len(data))):
            raise EOFError
        data += chunk
    return bytes(data)


def to_pem(value: object) -> bytes:
    """Encode a certificate or a private key, which neither pickle nor msgspec can do."""
    if isinstance(value, x509.Certificate):
        return value.public_bytes(serialization.Encoding.PEM)
    if isinstance(value, ec.EllipticCurvePrivateKey):
        return value.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    raise NotImplementedError(f"a child cannot return a {type(value).__name__}")


def _load_certificate(pem: bytes) -> x509.Certificate:
    """Pickle finds neither the class nor its loader by name, because both are native."""
    return x509.load_pem_x509_certificate(pem)


def _from_pem(value_type: type, pem: bytes) -> object:
    if value_type is x509.Certificate:
        return _load_certificate(pem)
    if value_type is ec.EllipticCurvePrivateKey:
        return serialization.load_pem_private_key(pem, password=None)
    raise TypeError(f"root accepts no {value_type.__name__} from a child")


def _exception_of(message: ChildError | ChildDiskError) -> Exception:
    if isinstance(message, ChildError):
        return error(**msgspec.structs.asdict(message))
    if message.code is None:
        return StoreUnavailableError(message.message)
    return OSError(message.code, message.message, message.filename)


class _RequestPickler(pickle.Pickler):
    """Pickles a request into `data`. Its open files travel as the descriptors in `files`."""

    def __init__(self, request: object) -> None:
        buffer = io.BytesIO()
        super().__init__(buffer)
        self.files: list[int] = []
        self.dump(request)
        self.data = buffer.getvalue()

    def persistent_id(self, obj: object) -> int | None:
        if not isinstance(obj, io.BufferedReader):
            return None
        self.files.append(obj.fileno())
        return len(self.files) - 1

    def reducer_override(self, obj: object) -> Any:  # noqa: ANN401 - as in pickle
        if isinstance(obj, x509.Certificate):
            return _load_certificate, (to_pem(obj),)
        if isinstance(obj, ec.EllipticCurvePrivateKey):
            return _from_pem, (ec.EllipticCurvePrivateKey, to_pem(obj))
        return NotImplemented


class _ChunkReader(io.RawIOBase):
    """Presents chunks as a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401 - any writable buffer
        self._rest = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
