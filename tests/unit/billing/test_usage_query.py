"""Filters of a usage report."""

from types import SimpleNamespace

from federation.domain.billing.usage_query import UsageQuery
from intertie.model.arrays import member_id


def test_the_id_of_an_array_selects_the_charges_of_its_members():
    array = "1d-01890000-0037-7000-8001-000037ffffff"
    query = UsageQuery.parse("task", [f"task={array}"])
    assert query.passes(SimpleNamespace(task=member_id(array, 3)))
    assert not query.passes(SimpleNamespace(task=member_id(array.replace("37", "38"), 3)))
