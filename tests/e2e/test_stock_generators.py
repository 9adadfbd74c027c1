"""Debian's generators for Go and Java, and Node's loader, read `proto/` without any mapping."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.node_examples import install_node_examples
from tools.proto_tree import PROTO, all_files, public_files

pytestmark = pytest.mark.heavy

JARS = "protobuf grpc-api grpc-stub grpc-protobuf guava geronimo-annotation-1.3-spec"


def protoc(files: Sequence[str], *options: str) -> None:
    subprocess.run(["protoc", *options, *files], cwd=PROTO, check=True)


@pytest.mark.parametrize("files", [public_files(), all_files()], ids=["public", "all"])
def test_go(files: Sequence[str], tmp_path: Path) -> None:
    (source := tmp_path / "src").mkdir()
    protoc(files, f"--go_out={source}", f"--go-grpc_out={source}")
    environment = os.environ | {"GO111MODULE": "off", "GOPATH": f"{tmp_path}:/usr/share/gocode"}
    command = ["go", "build", "-trimpath", "intertie.example/..."]
    subprocess.run(command, env=environment, check=True)


def test_java(tmp_path: Path) -> None:
    """Debian has no library with the two Google types, so they are generated too."""
    files = [*public_files(), "google/rpc/status.proto", "google/type/money.proto"]
    plugin = "--plugin=protoc-gen-grpc-java=/usr/bin/grpc_java_plugin"
    protoc(files, plugin, f"--java_out={tmp_path}", f"--grpc-java_out={tmp_path}")
    libraries = ":".join(f"/usr/share/java/{name}.jar" for name in JARS.split())
    sources = sorted(map(str, tmp_path.rglob("*.java")))
    assert any(name.endswith("TaskServiceGrpc.java") for name in sources)
    subprocess.run(["javac", "-proc:none", "-cp", libraries, *sources], check=True)


def test_node_loads_each_public_file_alone(tmp_path: Path) -> None:
    script = """
        const { loadSync } = require("@grpc/proto-loader");
        for (const file of process.argv.slice(1)) {
            const definition = loadSync(file, { includeDirs: ["../../proto"] });
            require("@grpc/grpc-js").loadPackageDefinition(definition).intertie.api;
        }
    """
    command = ["node", "-e", script, *public_files()]
    subprocess.run(command, cwd=install_node_examples(tmp_path), check=True)
