"""The protocol between agent and supervisor: one JSON object per line over a Unix socket.

A request has `id` and `op`, and gets one reply with the same `id`. A notification has `note` and no
`id`. The first request on a connection must be `hello`. Both sides import this module.

    agent      -> {"id": 1, "op": "hello", "versions": [3, 3]}
    supervisor -> {"id": 1, "ok": true, "result": {"version": 3, "pid": 4711, ...}}
    agent      -> {"id": 2, "op": "stop", "run": "...", "token": [1, 4, 1], ...}
    supervisor -> {"id": 2, "ok": false, "error": {"reason": "STALE_TOKEN", "field": "token", ...}}
    supervisor -> {"note": "ended", "run": {...}}
"""

import json
from typing import Any, Final, NamedTuple

VERSION_OLDEST: Final = 4
VERSION_NEWEST: Final = 4
FREEZE: Final = "freeze"
"""A request: start to freeze a run. The result is a `FreezerState`, or empty if it cannot be."""
THAW: Final = "thaw"
DROP_NETWORK: Final = "drop_network"
"""A request: destroy one network that waits for a member of an array. `left` counts the others."""
SHARED_TMP: Final = ("/tmp", "/var/tmp")  # noqa: S108 - mount points, not temporary files

SOCKET_NAME: Final = "supervisor.sock"
MAX_REQUEST_BYTES: Final = 1 << 20
MAX_MESSAGE_BYTES: Final = 8 << 20
"""Maximum size of a frame from the supervisor. It fits the `list` reply for a full table."""

OPS: Final = (
    "hello",
    "start",
    "extend",
    "shorten",
    "stop",
    "schedule",
    "timeout",
    "list",
    "status",
    "purge",
    "usage",
    "processes",
    FREEZE,
    THAW,
    DROP_NETWORK,
)
NOTES: Final = ("started", "ended", "unkillable")

MALFORMED: Final = "MALFORMED"
UNSUPPORTED_VERSION: Final = "UNSUPPORTED_VERSION"
HELLO_FIRST: Final = "HELLO_FIRST"
UNKNOWN_OP: Final = "UNKNOWN_OP"
INVALID_ARGUMENT: Final = "INVALID_ARGUMENT"
STALE_TOKEN: Final = "STALE_TOKEN"  # noqa: S105 - a reason, not a secret
NOT_FOUND: Final = "NOT_FOUND"
NOT_ENDED: Final = "NOT_ENDED"
TABLE_FULL: Final = "TABLE_FULL"
DEADLINE_PASSED: Final = "DEADLINE_PASSED"
BOOT_MISMATCH: Final = "BOOT_MISMATCH"
STORE_UNAVAILABLE: Final = "STORE_UNAVAILABLE"
INTERNAL: Final = "INTERNAL"
SHUTTING_DOWN: Final = "SHUTTING_DOWN"

Body = dict[str, Any]


class ProtocolError(Exception):
    """A rejected request, with a reason code from this module and the invalid field, if any."""

    def __init__(self, reason: str, message: str, field: str = "") -> None:
        super().__init__(f"{reason}: {message}")
        self.reason = reason
        self.message = message
        self.field = field

    def to_body(self) -> Body:
        """Return the `error` object of a reply."""
        return {"reason": self.reason, "message": self.message, "field": self.field}

    @classmethod
    def from_body(cls, body: Body) -> ProtocolError:
        """Parse the `error` object of a reply."""
        return cls(str(body["reason"]), str(body["message"]), str(body.get("field", "")))


class Hello(NamedTuple):
    """The supervisor's reply to `hello`."""

    version: int
    pid: int
    boot_id: str
    boot_ns: int
    started_boot_ns: int
    """When this supervisor started. A change means that the previous supervisor's tasks are dead.
    """
    backend: str
    """How tasks are contained, e.g. `cgroup1:memory,pids,freezer,cpu` or `rlimit`."""
    journal: str
    """ID of the state directory. A later supervisor with the same ID has killed this one's tasks.
    """

    def to_body(self) -> Body:
        """Convert to JSON."""
        return self._asdict()

    @classmethod
    def from_body(cls, body: Body) -> Hello:
        """Parse JSON, ignoring unknown keys from a newer supervisor."""
        return cls(**{name: body[name] for name in cls._fields})


def encode(body: Body) -> bytes:
    """Encode a frame as ASCII with escapes, so that non-UTF-8 arguments survive as surrogates."""
    return json.dumps(body, separators=(",", ":")).encode("ascii") + b"\n"


def decode(line: bytes) -> Body:
    """Decode a frame. Raises ProtocolError (MALFORMED) unless it is a JSON object."""
    try:
        body = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(MALFORMED, f"send one JSON object per line: {error}") from None
    if not isinstance(body, dict):
        raise ProtocolError(MALFORMED, "send one JSON object per line, not another value")
    return body


def request(number: int, op: str, **fields: Any) -> bytes:  # noqa: ANN401 - JSON values
    """Encode a request."""
    return encode({"id": number, "op": op, **fields})


def reply(number: int, result: Body) -> bytes:
    """Encode a successful reply."""
    return encode({"id": number, "ok": True, "result": result})


def error_reply(number: int, error: ProtocolError) -> bytes:
    """Encode an error reply."""
    return encode({"id": number, "ok": False, "error": error.to_body()})


def notification(note: str, run: Body) -> bytes:
    """Encode a notification."""
    assert note in NOTES, note
    return encode({"note": note, "run": run})


def negotiate_version(offered: object) -> int:
    """Return the newest common version, given the peer's `[oldest, newest]`."""
    if not (
        isinstance(offered, list) and len(offered) == 2 and all(type(v) is int for v in offered)
    ):
        raise ProtocolError(INVALID_ARGUMENT, "expected [oldest, newest]", "versions")
    oldest, newest = int(offered[0]), int(offered[1])
    version = min(newest, VERSION_NEWEST)
    if version < max(oldest, VERSION_OLDEST):
        raise ProtocolError(
            UNSUPPORTED_VERSION,
            (
                f"this supervisor supports versions {VERSION_OLDEST} to {VERSION_NEWEST}, the peer "
                f"{oldest} to {newest}: upgrade the older of the two"
            ),
            "versions",
        )
    return version


class Framer:
    """Splits a byte stream into frames. Rejects an oversized frame before it is complete."""

    __slots__ = ("_buffer", "_limit")

    def __init__(self, limit: int = MAX_REQUEST_BYTES) -> None:
        self._buffer = b""
        self._limit = limit

    def feed(self, data: bytes) -> list[bytes]:
        """Return the complete frames without newlines. Raises ProtocolError if one is too long."""
        lines = (self._buffer + data).split(b"\n")
        self._buffer = lines.pop()
        if max(len(self._buffer), *(len(line) for line in lines), 0) > self._limit:
            raise ProtocolError(MALFORMED, f"a frame may have {self._limit} bytes at most")
        return lines
