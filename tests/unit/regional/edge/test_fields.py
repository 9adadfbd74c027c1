"""Every text that can pass between a region and a federation is classified."""

from collections import Counter

from regional.adapters.edge.fields import RULES, listed_fields
from regional.adapters.edge.translator import field_name, needs_class
from tests.support.edge import reachable_fields

ADVICE = """\
Add each field to one group in regional/adapters/edge/fields.py. Until then, a region refuses
every message or task of a partner that sets it.
- It holds the name of a project or task: _PROJECTS, _TASKS or _RESOURCES.
- It is a sentence that a region sends: _TEXTS. It must not quote another project or its users.
- It can name something of the pool's owner, such as a node, an account or a volume: _REFUSED if a
  partner sends it, and _WITHHELD if a region does.
- Otherwise: the harmless group whose comment is true of it, or a new group with its reason."""


def test_every_text_field_is_classified() -> None:
    needed = {field_name(field) for field in reachable_fields() if needs_class(field)}
    missing = sorted(needed - set(RULES))
    assert not missing, f"Not classified: {', '.join(missing)}.\n{ADVICE}"


def test_the_table_lists_only_fields_that_exist_and_each_once() -> None:
    listed = Counter(name for name, _ in listed_fields())
    assert [name for name, count in listed.items() if count > 1] == []
    assert set(listed) - set(map(field_name, reachable_fields())) == set()


def test_the_short_names_in_the_table_are_unique() -> None:
    messages = {field.containing_type for field in reachable_fields()}
    assert len({message.name for message in messages}) == len(messages)
