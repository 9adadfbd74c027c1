"""A small conda channel that needs no network."""

import hashlib
import io
import json
import shutil
import tarfile
from collections.abc import Mapping

import pytest

needs_micromamba = pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba")

_ACTIVATE = "echo activated; export TOOL_HOME=${TOOL_ROOT:-$CONDA_PREFIX}/tool\n"


def local_channel(directory: str) -> dict[str, str | bytes]:
    """Return a channel's files. Version 2 of `tool` needs CUDA."""
    packages: list[tuple[str, str, list[str], dict[str, str]]] = [
        ("tool", "1", [], _tool("1")),
        ("tool", "2", ["__cuda >=12"], _tool("2")),
        ("other", "1", [], {"bin/other": ""}),
    ]
    files: dict[str, str | bytes] = {}
    records = {}
    for name, version, depends, content in packages:
        index = {"name": name, "version": version, "build": "0", "build_number": 0}
        index |= {"depends": depends, "subdir": "noarch", "noarch": "generic"}
        info = {"info/index.json": json.dumps(index), "info/files": "\n".join(content)}
        data = _archive(content | info)
        file = f"{name}-{version}-0.tar.bz2"
        files[f"{directory}/noarch/{file}"] = data
        records[file] = index | {"size": len(data), "sha256": hashlib.sha256(data).hexdigest()}
    files[f"{directory}/noarch/repodata.json"] = json.dumps({"packages": records})
    return files


def _tool(version: str) -> dict[str, str]:
    return {
        "bin/tool": f"#!/bin/sh\necho tool {version}\n",
        "bin/.tool-post-link.sh": "echo linked > $PREFIX/linked\n",
        "etc/conda/activate.d/tool.sh": _ACTIVATE,
    }


def _archive(files: Mapping[str, str]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:bz2") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            member.mode = 0o755
            archive.addfile(member, io.BytesIO(text.encode()))
    return buffer.getvalue()
