"""The public proto files stand alone, and hold nothing that only regions, nodes or the SDK use."""

import re

import pytest
from google.protobuf.descriptor_pb2 import ServiceDescriptorProto

from intertie.identity.spiffe import Role
from serverlib.rpc.methods import METHODS
from tools.docs.api import anchor, page
from tools.docs.definitions import Definition, definitions
from tools.proto_tree import PART_SUFFIX, PROTO, all_files, public_files

INTERNAL_ROLES = {Role.SCHEDULER, Role.NODE}


@pytest.fixture(scope="module")
def public() -> list[Definition]:
    return [found for name, found in definitions().items() if name.startswith(".intertie.")]


def test_public_files_import_nothing_internal() -> None:
    names = public_files()
    assert "intertie/api/federation/v1/task_service.proto" in names
    for name in names:
        assert not name.endswith(PART_SUFFIX), "start the file with `// Internal:`"
        imported = re.findall(r'^import "(intertie/.+)";', (PROTO / name).read_text(), re.MULTILINE)
        assert set(imported) <= set(names), name


def test_every_file_has_the_options_that_go_and_java_need() -> None:
    for name in all_files():
        text = (PROTO / name).read_text()
        _, _, package, version, file = name.split("/")
        outer = file.removesuffix(".proto").title().replace("_", "")
        go_package = f"intertie.example/api/{package}/{version};{package}{version}"
        assert f'option go_package = "{go_package}";' in text, name
        assert "option java_multiple_files = true;" in text, name
        assert f'option java_outer_classname = "{outer}Proto";' in text, name


def test_no_public_method_is_only_for_regions_and_nodes(public: list[Definition]) -> None:
    paths = [
        f"/{service.name[1:]}/{method.name}"
        for service in public
        if isinstance(service.proto, ServiceDescriptorProto)
        for method in service.proto.method
    ]
    internal = [path for path in paths if METHODS[path] and METHODS[path] <= INTERNAL_ROLES]
    assert not internal, "move them to the file's internal part (proto/README.md)"


def test_a_public_method_uses_each_public_definition(public: list[Definition]) -> None:
    reference = page()
    unused = [
        found.name
        for found in public
        if f"]({anchor(found)})" not in reference
        and not isinstance(found.proto, ServiceDescriptorProto)
        and not getattr(found.proto.options, "map_entry", False)
    ]
    assert not unused, "move them to the file's internal part (proto/README.md)"


def test_each_definition_has_its_own_anchor_in_the_reference(public: list[Definition]) -> None:
    assert len(set(map(anchor, public))) == len(public)
