"""The names that sites give their machines become valid node IDs."""

import pytest

from intertie.errors import IntertieError
from intertie.identity.spiffe import parse
from intertie.model.names import node_id_of
from serverlib.setup.node_setup import choose_node_id


@pytest.mark.parametrize(
    ("host", "option", "node"),
    [
        ("GPU_Node01", "", "gpu-node01"),
        ("w1.Lab.example.net", "", "w1"),
        ("_dgx_", "", "dgx"),
        ("w1", "w1.Rack_B", "w1-rack-b"),
    ],
)
def test_a_host_name_becomes_an_id(
    monkeypatch: pytest.MonkeyPatch, host: str, option: str, node: str
) -> None:
    monkeypatch.setattr("platform.node", lambda: host)
    assert choose_node_id(option) == node


def test_long_names_that_differ_at_their_end_get_different_valid_ids() -> None:
    ids = {node_id_of("n" * length + end) for length in (62, 63, 200) for end in "ab"}
    assert len(ids) == 6
    for node in ids:
        assert parse(f"spiffe://eu.example/node/{node}", "example").name == node
        assert node_id_of(node) == node


def test_a_name_without_letters_leads_to_the_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.node", lambda: "节点")
    with pytest.raises(IntertieError, match="--node"):
        choose_node_id()
