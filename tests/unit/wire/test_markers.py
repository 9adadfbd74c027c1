"""No stub is generated for a call or a field that has not declared its properties."""

import pytest

from tools import declared
from tools.docs.definitions import compile_files
from tools.proto_tree import all_files, write_whole

SERVICE = "intertie/api/federation/v1/secret_service.proto"
SPEC = "intertie/api/federation/v1/task_spec.proto"
SESSION = "intertie/api/federation/v1/session.proto"
RPC = "rpc New(SetSecretRequest) returns (Secret);"


@pytest.mark.parametrize(
    ("file", "opening", "added", "expected"),
    [
        (SERVICE, "service SecretService", RPC, r"SecretService.New needs \+roles"),
        (SERVICE, "service SecretService", f"// +roles=admin\n{RPC}", r"needs \+reads or \+audit"),
        (SERVICE, "service SecretService", f"// +roles=boss +reads\n{RPC}", "has boss, which is"),
        (SERVICE, "service SecretService", f"// +roles= +read\n{RPC}", r"unknown marker \+read"),
        (SPEC, "message RunSpec", "string new = 999;", r"RunSpec.new needs \+partner"),
        (SPEC, "message RunSpec", "// +partner=fine\nstring new = 999;", "has fine, which is not"),
        (SPEC, "message Budget", "enum New { NEW_UNSPECIFIED = 0; }", r"New needs \+unknown"),
        (SESSION, "oneof message", "Epoch new = 999;", r"needs \+"),
    ],
)
def test_a_missing_or_misspelled_marker_is_refused(file, opening, added, expected, tmp_path):
    write_whole(tmp_path)
    text = (tmp_path / file).read_text()
    (tmp_path / file).write_text(text.replace(f"{opening} {{\n", f"{opening} {{\n{added}\n", 1))
    with pytest.raises(ValueError, match=expected):
        declared.modules(declared.Protocol(compile_files(tmp_path, all_files(tmp_path))))


@pytest.mark.parametrize("markers", ["+metadata", "+from_run"])
def test_a_field_of_the_spec_says_where_it_is_stored_and_who_may_set_it(markers, tmp_path):
    write_whole(tmp_path)
    before, opening, after = (tmp_path / SPEC).read_text().partition("message RunSpec {")
    (tmp_path / SPEC).write_text(before + opening + after.replace(f" {markers}", "", 1))
    with pytest.raises(ValueError, match=rf"RunSpec.\w+ needs \{markers} or"):
        declared.modules(declared.Protocol(compile_files(tmp_path, all_files(tmp_path))))
