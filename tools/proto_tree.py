"""The two views of `proto/`: the public files, and the whole protocol.

A file that starts with `// Internal:` is only for regions, nodes and the SDK. Protobuf cannot
spread a service or a message over two files, so `InternalX` in `y_internal.proto` holds the
internal methods or fields of `X` in `y.proto`. `write_whole` joins each such pair. The Python stubs
and the check for breaking changes read the result, which is what travels on the wire.
"""

import re
import shutil
from pathlib import Path

from tools.environment import ROOT

PROTO = ROOT / "proto"
INTERNAL_MARK = "// Internal:"
PART_SUFFIX = "_internal.proto"

_IMPORT = re.compile(r'^import "(.+)";\n', re.MULTILINE)
_HEADER = re.compile(r"^(syntax|package) .*\n", re.MULTILINE)
_LANGUAGE_OPTION = re.compile(r"^option (go|java)_.*\n", re.MULTILINE)
_PART = re.compile(
    r"(?:^//.*\n)*^(service|message) Internal(\w+) \{\n((?:.*\n)*?)\}\n", re.MULTILINE
)
_ONEOF = re.compile(r"(?:^  //.*\n)*^  oneof (\w+) \{\n((?:.*\n)*?)  \}\n", re.MULTILINE)


def all_files(root: Path = PROTO) -> list[str]:
    """Return our proto files below `root`, as they are named in imports."""
    return sorted(str(path.relative_to(root)) for path in root.glob("intertie/**/*.proto"))


def public_files() -> list[str]:
    """Return the files for clients, operators and billing systems."""
    return [name for name in all_files() if not _read(name).startswith(INTERNAL_MARK)]


def write_whole(target: Path) -> None:
    """Write the whole protocol below `target`, without the options for other languages."""
    shutil.copytree(PROTO / "google", target / "google")
    for name in all_files():
        if name.endswith(PART_SUFFIX):
            continue
        text = _read(name)
        part = name.removesuffix(".proto") + PART_SUFFIX
        if (PROTO / part).exists():
            text = _join(text, _read(part))
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (target / name).write_text(_with_whole_imports(name, text), encoding="utf-8")


def _read(name: str) -> str:
    return (PROTO / name).read_text(encoding="utf-8")


def _join(public: str, internal: str) -> str:
    """Return the text of one file with the definitions of both."""
    for kind, name, members in _PART.findall(internal):
        start = public.find(f"\n{kind} {name} {{\n")
        if start < 0:
            raise ValueError(f"{kind} Internal{name} needs a {kind} {name} in its public file")
        for oneof, choices in _ONEOF.findall(members):
            oneof_start = public.index(f"\n  oneof {oneof} {{\n", start)
            public = _insert(public, public.index("\n  }\n", oneof_start) + 1, choices)
        public = _insert(public, public.index("\n}\n", start) + 1, _ONEOF.sub("", members))
    return public + _HEADER.sub("", _PART.sub("", internal))


def _insert(text: str, position: int, addition: str) -> str:
    return text[:position] + addition + text[position:]


def _with_whole_imports(name: str, text: str) -> str:
    """Return `text` with each import once, and with whole files in place of internal parts."""
    imported = {found.replace(PART_SUFFIX, ".proto") for found in _IMPORT.findall(text)} - {name}
    lines = "".join(f'import "{other}";\n' for other in sorted(imported))
    return _LANGUAGE_OPTION.sub("", _IMPORT.sub("", text)) + lines
