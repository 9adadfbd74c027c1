"""Every text that can pass between a region and a federation is classified."""

from regional.adapters.edge.rules import field_name, needs_class
from regional.adapters.edge.translator import RULES
from tests.support.edge import reachable_fields


def test_every_text_field_is_classified() -> None:
    needed = {field_name(field) for field in reachable_fields() if needs_class(field)}
    missing = sorted(needed - set(RULES))
    assert not missing, f"Not classified: {', '.join(missing)}. See proto/README.md."


def test_the_short_names_in_the_table_are_unique() -> None:
    messages = {field.containing_type for field in reachable_fields() if field.containing_type}
    assert len({message.name for message in messages}) == len(messages)
