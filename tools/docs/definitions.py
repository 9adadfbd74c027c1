"""Read the services, messages and enums of proto/, with their comments."""

import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

from google.protobuf import descriptor_pb2 as pb
from grpc_tools import protoc

from tools.markers import MARKER_LINE
from tools.proto_tree import PROTO, public_files

_File = pb.FileDescriptorProto
_Message = pb.DescriptorProto
_Location = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Definition:
    """A service, message or enum, with its full name and its location in its file."""

    name: str
    package: str
    proto: pb.ServiceDescriptorProto | pb.DescriptorProto | pb.EnumDescriptorProto
    location: _Location
    comments: Mapping[_Location, str]

    def comment(self, *below: int) -> str:
        """Return the comment on this definition or on one of its parts."""
        return MARKER_LINE.sub("", self.marked_comment(*below))

    def marked_comment(self, *below: int) -> str:
        """Like `comment`, but with its markers."""
        return self.comments.get((*self.location, *below), "")


def definitions(sources: Sequence[str] = ()) -> dict[str, Definition]:
    """Return the definitions of files and their imports, by full name with a leading dot.

    The default is all public files.
    """
    compiled = compile_files(PROTO, sources or public_files())
    return {found.name: found for file in compiled for found in defined_in(file)}


def compile_files(root: Path, sources: Sequence[str]) -> Sequence[_File]:
    """Compile files with their comments. Each comes after those that it imports."""
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "descriptors"
        includes = [f"-I{root}", f"-I{files('grpc_tools') / '_proto'}"]
        options = ["--include_source_info", "--include_imports", f"-o{output}"]
        if protoc.main(["protoc", *includes, *options, *sources]):
            sys.exit("protoc failed")
        return pb.FileDescriptorSet.FromString(output.read_bytes()).file


def defined_in(file: _File) -> Iterator[Definition]:
    """Yield the definitions of one file, with the nested ones."""
    comments = {
        tuple(location.path): location.leading_comments + location.trailing_comments
        for location in file.source_code_info.location
    }
    scopes: list[tuple[str, _File | _Message, _Location]] = [(f".{file.package}", file, ())]
    for prefix, scope, location in scopes:
        for kind in ("service", "message_type", "nested_type", "enum_type"):
            for index, proto in enumerate(getattr(scope, kind, ())):
                name = f"{prefix}.{proto.name}"
                below = (*location, scope.DESCRIPTOR.fields_by_name[kind].number, index)
                yield Definition(name, file.package, proto, below, comments)
                if isinstance(proto, _Message):
                    scopes.append((name, proto, below))
