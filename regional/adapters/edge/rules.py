"""What the edge does with each field that passes between a region and a federation.

A field declares its class in proto/, as in `+partner=task`. Region IDs are not translated: each
federation has its own, and a run stores this region's.
"""

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from google.protobuf.descriptor import Descriptor, FieldDescriptor

from intertie.errors import IntertieError, PeerError, Reason
from intertie.model.inputs import VOLUME
from intertie.model.names import PROJECT, TASK_ID, project_of
from intertie.model.partners import (
    federation_of,
    node_alias,
    node_of_alias,
    qualified_project,
    unqualified_task,
)
from serverlib.model.copies import COPY_CONSUMERS

WITHHELD_TASK = "(a task)"
"""Stands in a text for the name of a task that may belong to another federation."""

_TASK = re.compile(rf"projects/{PROJECT.pattern}/tasks/{TASK_ID.pattern}")
_RESOURCE = re.compile(rf"projects/(?:{PROJECT.pattern}(?:/tasks/{TASK_ID.pattern})?)?")
_WORD = re.compile(r"[\w-]+(?:\.+[\w-]+)*")
_QUOTED_TASK = re.compile(rf"projects/[^/\s]+/tasks/{TASK_ID.pattern}")


class Rule(Enum):
    """The class of a field. Only the first four concern the region's own federation."""

    PROJECT = auto()
    """The ID of a project. A partner must not leave it empty, which can mean the pool's owner."""
    TASK = auto()
    """The full name of a task."""
    RESOURCE = auto()
    """The full name of a task or project, or `projects/` for all projects of the federation."""
    CONSUMER = auto()
    """The full name of a task, or one of `COPY_CONSUMERS`."""
    TEXT = auto()
    """A sentence for people. A partner sees only its own tasks in it, and aliases for nodes."""
    NODE = auto()
    """The ID of a node. A partner knows it by an alias."""
    ACTOR = auto()
    """A user's identity, for the audit log. A partner's is marked: trust domains can be equal."""
    SOFTWARE = auto()
    """Names of software, among which are volumes. A partner neither sees nor requests those."""
    REQUIRED = auto()
    """A message that a partner must send, because its default has an empty project."""
    WITHHELD = auto()
    """It is removed from whatever goes to a partner or comes from one."""
    REFUSED = auto()
    """A partner's message or spec that sets it is refused."""
    HARMLESS = auto()
    """It passes unchanged. If it is a message, its fields have their own classes."""


NAME_RULES = frozenset({Rule.PROJECT, Rule.TASK, Rule.RESOURCE, Rule.CONSUMER})
ENVELOPES = frozenset({"RegionMessage", "FederationMessage"})
"""The messages of a session. Each member needs a class, and is refused alone."""

_HARMLESS = (
    # The region looks it up only within the project of a translated field of the same call. It
    # never uses `TaskSpec.project`, and refuses a `volume:` URI at admission.
    "in_project",
    # A session message that has its task in a translated field, or concerns only that session.
    "session",
    # What a task has read or written, or what its user does in it.
    "task_data",
    # It is signed, so it keeps the federation's own names.
    "signed",
    # The region keeps or selects it for each federation separately, or only echoes it.
    "per_federation",
    # The ID or address of that federation's regions. No caller is accepted because of it.
    "region",
    # It is checked against the residency policy of the same federation, for its own tasks.
    "residency",
    # Nodes of a task's home. A partner's task is never at home here, so they are not looked at.
    "home_nodes",
    # What the pool is and who operates it, which every borrower needs.
    "pool",
    # It only narrows down where the sender's own run is placed.
    "hardware",
    # A word from a fixed list, a date, or the details of an error about the receiver's request.
    "code",
    # It occurs only inside a withheld message.
    "in_withheld",
    # Only the task's own federation acts on it. The region admits no partner's service or link.
    "for_federation",
    # It has a meaning only inside the task's sandbox.
    "in_sandbox",
)
CLASSES: Mapping[str, Rule] = {
    **{rule.name.lower(): rule for rule in Rule if rule is not Rule.HARMLESS},
    **dict.fromkeys(_HARMLESS, Rule.HARMLESS),
}
"""The values of `+partner`. A harmless field names the reason why it is.

A field that can name something of the pool's owner, such as a node or a volume, is `refused` if a
partner sends it, and `withheld` if a region does. A grant signs a spec, so none is ever rewritten.
"""


@dataclass(frozen=True, slots=True)
class NodeNames:
    """What gives nodes their aliases: the region's own ID, and the IDs of its nodes."""

    region: str = ""
    known: Callable[[], Collection[str]] = tuple


def refusal(field: str, problem: str) -> IntertieError:
    """Return the error for a field. It quotes no value, because a partner may receive it."""
    return PeerError(Reason.INVALID_FIELD, f"{field}: {problem}.")


def check_own(_rule: Rule, field: str, name: str) -> str:
    """Return a name to or from the own federation. Only the names of partners have a dot."""
    if "." in name:
        raise refusal(field, "names something of another federation")
    return name


def from_partner(partner: str, nodes: NodeNames, rule: Rule, field: str, text: str) -> str:
    """Return a partner's text as the region knows it. Raises INVALID_FIELD."""
    match rule:
        case Rule.PROJECT if PROJECT.fullmatch(text):
            return qualified_project(text, partner)
        case Rule.TASK | Rule.CONSUMER if _TASK.fullmatch(text):
            return _qualified_name(text, partner)
        case Rule.RESOURCE if _RESOURCE.fullmatch(text):
            return _qualified_name(text, partner)
        case Rule.NODE:
            return node_of_alias(text, nodes.known(), partner, nodes.region)
        case Rule.ACTOR:
            return f"partner {partner}: {text}"
        case Rule.SOFTWARE if text.startswith(VOLUME):
            raise refusal(field, "a partner's tasks get no volumes")
    if rule in NAME_RULES:
        raise refusal(field, "is not a valid name")
    return text


def to_partner(partner: str, nodes: NodeNames, rule: Rule, field: str, text: str) -> str | None:
    """Return a text as a partner knows it, or None to leave it out. Raises INVALID_FIELD."""
    if not text or (rule is Rule.CONSUMER and text in COPY_CONSUMERS):
        return text
    match rule:
        case Rule.TEXT:
            text = _QUOTED_TASK.sub(lambda match: _quoted_task(match[0], partner), text)
            return _with_aliases(text, partner, nodes)
        case Rule.NODE:
            return node_alias(text, partner, nodes.region)
        case Rule.SOFTWARE if text.startswith(VOLUME):
            return None
    if rule not in NAME_RULES:
        return text
    if federation_of(project_of(text)) != partner:
        raise refusal(field, "names something of another federation")
    return text.replace(f".{partner}", "", 1)


def _qualified_name(name: str, partner: str) -> str:
    project, separator, rest = name.removeprefix("projects/").partition("/")
    return f"projects/{qualified_project(project, partner)}{separator}{rest}"


def _with_aliases(text: str, partner: str, nodes: NodeNames) -> str:
    known = nodes.known()

    def replace(word: re.Match[str]) -> str:
        return node_alias(word[0], partner, nodes.region) if word[0] in known else word[0]

    return _WORD.sub(replace, text)


def _quoted_task(task: str, partner: str) -> str:
    return unqualified_task(task) if federation_of(project_of(task)) == partner else WITHHELD_TASK


def field_name(field: FieldDescriptor) -> str:
    """Return the name of a field in the table."""
    return f"{_owner(field)}.{field.name}"


def _owner(field: FieldDescriptor) -> str:
    assert field.containing_type is not None, field.full_name
    return field.containing_type.name


def needs_class(field: FieldDescriptor) -> bool:
    """Return whether a field must declare its class."""
    is_text = field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES)
    return is_text or is_map(field) or _owner(field) in ENVELOPES


def inner_type(field: FieldDescriptor) -> Descriptor | None:
    """Return the type of the messages in a field, which for a map are its values."""
    inner: Descriptor | None = field.message_type
    if inner is not None and is_map(field):
        return inner_type(inner.fields_by_name["value"])
    return inner


def is_map(field: FieldDescriptor) -> bool:
    """Return whether a field is a map."""
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)
