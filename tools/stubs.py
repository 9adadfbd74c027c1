"""Generate the Python stubs from `proto/`, or with `--check` report stale ones.

`proto/intertie/api/x/v1/y.proto` becomes `client/intertie/api/x/v1/y_pb2.py`. Stubs for
`proto/google` come from googleapis-common-protos. `y_pb2.py` also has what `y_internal.proto`
defines (see `tools.proto_tree`). The tables of `tools.declared` are written with the stubs.
"""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from importlib.resources import files
from pathlib import Path

from grpc_tools import protoc

from tools import declared
from tools.docs.definitions import compile_files
from tools.environment import ROOT
from tools.markers import MARKER_LINE
from tools.proto_tree import all_files, write_whole

CLIENT = ROOT / "client"
STUB_PATTERNS = ("*_pb2.py", "*_pb2.pyi", "*_pb2_grpc.py", "declared*.py")


def main(arguments: Sequence[str]) -> int:
    """Write the stubs into the source tree, or compare them with it."""
    parser = argparse.ArgumentParser(prog="python -m tools.stubs", description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare, write nothing")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as directory:
        generate(Path(directory))
        expected = contents(Path(directory))
    present = contents(CLIENT)
    if options.check:
        return compare(expected, present)
    write(expected, present)
    return 0


def generate(target: Path) -> None:
    """Run protoc over every proto file, writing below `target`."""
    whole = target / "proto"
    write_whole(whole)
    sources = all_files(whole)
    try:
        tables = declared.modules(declared.Protocol(compile_files(whole, sources)))
    except ValueError as exc:
        sys.exit(str(exc))
    for name in sources:  # Comments become docstrings.
        text = (whole / name).read_text(encoding="utf-8")
        (whole / name).write_text(MARKER_LINE.sub("", text), encoding="utf-8")
    includes = [f"-I{whole}", f"-I{files('grpc_tools') / '_proto'}"]
    outputs = [f"--{kind}_out={target}" for kind in ("python", "pyi", "grpc_python")]
    status = protoc.main(["protoc", *includes, *outputs, *sources])
    if status != 0:
        sys.exit(f"protoc failed with status {status}")
    for stub in [path for path in target.rglob("*_pb2_grpc.py") if defines_no_service(path)]:
        stub.unlink()
    for name, text in tables.items():
        (target / f"intertie/api/{name}.py").write_text(text, encoding="utf-8")


def defines_no_service(grpc_stub: Path) -> bool:
    """Return whether protoc wrote this gRPC stub for a file without a service."""
    return "class " not in grpc_stub.read_text(encoding="utf-8")


def contents(base: Path) -> dict[str, str]:
    """Return the text of each stub under `base`, by relative path."""
    top = base / "intertie"
    return {
        str(path.relative_to(base)): path.read_text(encoding="utf-8")
        for pattern in STUB_PATTERNS
        for path in sorted(top.rglob(pattern))
    }


def compare(expected: dict[str, str], present: dict[str, str]) -> int:
    """Print every difference; return the exit status."""
    differences = [
        *(f"missing: {path}" for path in sorted(expected.keys() - present.keys())),
        *(f"has no proto: {path}" for path in sorted(present.keys() - expected.keys())),
        *(
            f"differs: {path}"
            for path in sorted(expected.keys() & present.keys())
            if expected[path] != present[path]
        ),
    ]
    if differences:
        print("\n".join([*differences, "run: make stubs"]))
    return 1 if differences else 0


def write(expected: dict[str, str], present: dict[str, str]) -> None:
    """Update the source tree, writing only the files that differ."""
    for path in present.keys() - expected.keys():
        (CLIENT / path).unlink()
    for path, text in expected.items():
        target = CLIENT / path
        target.parent.mkdir(parents=True, exist_ok=True)
        if present.get(path) != text:
            target.write_text(text, encoding="utf-8")
        for directory in target.relative_to(CLIENT).parents:
            mark_package(CLIENT / directory)


def mark_package(directory: Path) -> None:
    """Add an `__init__.py` to `directory` if it has none."""
    if directory == CLIENT or (directory / "__init__.py").exists():
        return
    name = ".".join(directory.relative_to(CLIENT).parts)
    text = f'"""Generated protobuf stubs: {name}."""\n'
    (directory / "__init__.py").write_text(text, encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
