"""Print the site's reference of the gRPC API, from the definitions and comments in proto/.

It covers the services that clients call and the types that those use. Sessions are left out.
"""

import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

from google.protobuf import descriptor_pb2 as pb
from grpc_tools import protoc

from tools.proto_tree import PROTO, public_files

PACKAGES = {
    "intertie.api.federation.v1": "Federation",
    "intertie.api.metering.v1": "Metering",
    "intertie.api.regional.v1": "Region",
}
INTRODUCTION = """\
# gRPC API reference

This page lists the services that clients call, with their messages. It is generated from `proto/`.
[Protocol](protocol.md) explains how to connect and retry, and [Authorization](authorization.md)
lists who may call each method. The streams between agents, regions and the federation are internal.
"""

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
        """Return the comment on this definition or on one of its parts, as one line."""
        return " ".join(self.comments.get((*self.location, *below), "").split())


def definitions() -> dict[str, Definition]:
    """Compile proto/, and return its definitions and imports by full name with a leading dot."""
    sources = public_files()
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory) / "descriptors"
        includes = [f"-I{PROTO}", f"-I{files('grpc_tools') / '_proto'}"]
        options = ["--include_source_info", "--include_imports", f"-o{output}"]
        if protoc.main(["protoc", *includes, *options, *sources]):
            sys.exit("protoc failed")
        compiled = pb.FileDescriptorSet.FromString(output.read_bytes())
    return {found.name: found for file in compiled.file for found in _defined_in(file)}


def _defined_in(file: _File) -> Iterator[Definition]:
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


class Reference:
    """Renders definitions, and records in `used` the types that they refer to."""

    def __init__(self, known: Mapping[str, Definition]) -> None:
        self._known = known
        self.used: list[Definition] = []

    def section(self, definition: Definition) -> str:
        """Return the heading, the comment and the table of one definition."""
        title = definition.name.removeprefix(f".{definition.package}.")
        header, *rows = self._rows(definition)
        cells = [[cell.replace("|", "\\|") for cell in row] for row in rows]
        table = [f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *cells)]
        heading = f"### {title} {{#{definition.name[1:]}}}"
        return "\n".join([heading, "", definition.comment(), "", *(table if rows else ()), ""])

    def _rows(self, of: Definition) -> Iterator[tuple[str, ...]]:
        # Methods, fields and enum values are all field 2 of their descriptor.
        if isinstance(of.proto, pb.ServiceDescriptorProto):
            yield "method", "request and response", "meaning"
            for i, method in enumerate(of.proto.method):
                request = "stream " * method.client_streaming + self._link(method.input_type)
                response = "stream " * method.server_streaming + self._link(method.output_type)
                yield f"`{method.name}`", f"{request}<br>{response}", of.comment(2, i)
        elif isinstance(of.proto, _Message):
            yield "field", "type", "meaning"
            for i, field in enumerate(of.proto.field):
                note = ""
                if field.HasField("oneof_index") and not field.proto3_optional:
                    note = f" (one of `{of.proto.oneof_decl[field.oneof_index].name}`)"
                yield f"`{field.name}`", self._type(field) + note, of.comment(2, i)
        else:
            yield "value", "meaning"
            for i, value in enumerate(of.proto.value):
                yield f"`{value.name}`", of.comment(2, i)

    def _type(self, field: pb.FieldDescriptorProto) -> str:
        entry = self._known[field.type_name].proto if field.type_name in self._known else None
        if isinstance(entry, _Message) and entry.options.map_entry:
            return f"map of {self._type(entry.field[0])} to {self._type(entry.field[1])}"
        scalar = pb.FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
        label = "repeated " * (field.label == field.LABEL_REPEATED)
        label += "optional " * field.proto3_optional
        return label + (self._link(field.type_name) if field.type_name else scalar)

    def _link(self, name: str) -> str:
        if not name.startswith(".intertie."):
            return name[1:]
        if all(used.name != name for used in self.used):
            self.used.append(self._known[name])
        return f"[{name.rpartition('.')[2]}](#{name[1:]})"


def page() -> str:
    """Return the reference as Markdown."""
    known = definitions()
    reference = Reference(known)
    parts = [INTRODUCTION]
    for package, title in PACKAGES.items():
        parts.append(f"## {title} services\n\nPackage `{package}`.\n")
        parts += [
            reference.section(definition)
            for name, definition in sorted(known.items())
            if definition.package == package
            if isinstance(definition.proto, pb.ServiceDescriptorProto)
        ]
    types = [reference.section(definition) for definition in reference.used]  # `used` grows
    return "\n".join([*parts, "## Messages and enums\n", *sorted(types)])


if __name__ == "__main__":
    sys.stdout.write(page())
