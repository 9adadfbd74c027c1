"""Separate and observe the services that have this directory on their PYTHONPATH.

All regions of a test share one machine and one user. An audit hook therefore denies each service
the state directories of all other regions, as separate machines would.

If INTERTIE_TAP names a directory, each service also appends every gRPC message, all metadata and
every error that it receives, after TLS, to a file there.
"""

import errno
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

_FILE_EVENTS = frozenset({"open", "os.listdir", "os.scandir", "os.link", "shutil.copyfile"})


def deny_other_regions(root: Path, name: str) -> None:
    """Make file access fail below the directories of the regions that `name` is not part of."""
    regions = json.loads((root / "dev.json").read_text())["regions"]
    groups = [{region, *details["agents"]} for region, details in regions.items()]
    denied = tuple(f"{root / other}/" for group in groups if name not in group for other in group)

    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _FILE_EVENTS and isinstance(arguments[0], str | bytes | os.PathLike):
            path = os.path.abspath(os.fsdecode(arguments[0]))  # noqa: PTH100 - no I/O in a hook
            if f"{path}/".startswith(denied):
                raise PermissionError(
                    errno.EACCES, f"{name} may not access another region's {path}"
                )

    sys.addaudithook(check)


def plant_a_bug() -> None:
    """Raise an unexpected exception, which quotes the name, for a file named `planted-bug*`."""

    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and str(arguments[0]).startswith("planted-bug"):
            raise ZeroDivisionError(arguments[0])

    sys.addaudithook(check)


def change_returned_specs() -> None:
    """Make a gateway merge the file `changed-spec.txtpb`, if it has one, into what it returns."""
    from google.protobuf import text_format

    from intertie.wire import payloads

    honest, change = payloads.metadata_message, Path("changed-spec.txtpb")

    def changed(*arguments: Any, **named: Any) -> Any:
        spec = honest(*arguments, **named)
        return text_format.Merge(change.read_text(), spec) if change.exists() else spec

    payloads.metadata_message = changed


def tap(path: Path) -> None:
    """Record what gRPC delivers to this process, before any of our code has looked at it."""
    import grpc
    import grpc.aio

    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def recording(deserialize: Callable[[bytes], object] | None) -> Callable[[bytes], object]:
        def record(data: bytes) -> object:
            os.write(fd, data)
            return deserialize(data) if deserialize else data

        return record

    def recording_factory(make: Callable[..., object]) -> Callable[..., object]:
        return lambda run, read=None, write=None, **named: make(
            run,
            recording(read or named.get("request_deserializer")),
            write or named.get("response_serializer"),
        )

    for kind in ("unary_unary", "unary_stream", "stream_unary", "stream_stream"):
        factory = f"{kind}_rpc_method_handler"
        setattr(grpc, factory, recording_factory(getattr(grpc, factory)))
    common: Any = sys.modules["grpc._common"]
    deserialize = common.deserialize
    common.deserialize = lambda data, read: deserialize(data, recording(read))

    from serverlib.rpc.layers.chain import Chain  # It keeps the factories, so import it last.

    run, init = Chain._run, grpc.aio.AioRpcError.__init__

    def run_recorded(self: Chain, call: Any, *rest: Any) -> Any:
        os.write(fd, f"{call.method} {call.context.invocation_metadata()}".encode())
        return run(self, call, *rest)

    def init_recorded(self: grpc.aio.AioRpcError, *arguments: Any, **named: Any) -> None:
        os.write(fd, repr((arguments, named)).encode())
        init(self, *arguments, **named)

    Chain._run = run_recorded  # type: ignore[method-assign, assignment] # records metadata
    grpc.aio.AioRpcError.__init__ = init_recorded  # type: ignore[method-assign] # records errors


_MODULE = sys.orig_argv[sys.orig_argv.index("-m") + 1] if "-m" in sys.orig_argv[:-1] else ""
if _MODULE in {"federation", "regional", "edge_agent"}:
    deny_other_regions(Path.cwd().parent, Path.cwd().name)
    if directory := os.environ.get("INTERTIE_TAP"):
        tap(Path(directory, Path.cwd().name))
        plant_a_bug()
        if _MODULE == "regional":
            change_returned_specs()
