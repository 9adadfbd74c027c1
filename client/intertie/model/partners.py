"""Partners: the other federations that a region lends to, and their names inside it (ADR 74).

A region has one federation of its own, and may also lend to others. Two federations can have equal
project names. So inside a region and on its nodes, the project `lab-team` of the partner `east` is
`lab-team.east`. No federation has a project with a dot, so the name tells whose project it is.
"""

from collections.abc import Iterable
from enum import StrEnum
from hashlib import sha256

from intertie.base.values import Value
from intertie.model.names import REGION, project_of

OWN_FEDERATION = ""
"""The name of a region's own federation, where a partner's name could stand."""

PARTNER_NAME = REGION


class Partner(Value, frozen=True, kw_only=True):
    """A region's membership in a federation that is not its own.

    Attributes:
        name: What the region's operator calls that federation.
        region: The ID that the region has in that federation.
        trust_domain: That federation's trust domain. It may equal the region's own.
        endpoints: The gRPC targets of its replicas.
        is_leaving: Whether the region admits no more of its runs, and stops those that it has.
    """

    name: str
    region: str
    trust_domain: str = ""
    endpoints: tuple[str, ...] = ()
    is_leaving: bool = False


class PartnerState(StrEnum):
    """The state of a membership in a partner. `partners.proto` describes the values."""

    JOINING = "JOINING"
    ACTIVE = "ACTIVE"
    LEAVING = "LEAVING"
    BROKEN = "BROKEN"
    REMOVED = "REMOVED"
    ENDED = "ENDED"


class PartnerStatus(Value, frozen=True, kw_only=True):
    """A partner as the region's operator sees it. `partners.proto` describes the fields."""

    name: str
    state: PartnerState
    region: str = ""
    trust_domain: str = ""
    endpoints: tuple[str, ...] = ()
    connected: bool = False
    runs: int = 0
    stored_bytes: int = 0
    handover_tasks: int = 0
    handover_bytes: int = 0
    unwitnessed_records: int = 0
    problem: str = ""
    owes: tuple[str, ...] = ()


def federation_of(project: str) -> str:
    """Return the partner that a project belongs to, or `OWN_FEDERATION`."""
    return project.partition(".")[2]


def federation_of_task(task: str) -> str:
    """Return the partner that a task belongs to, given its full name, or `OWN_FEDERATION`."""
    return federation_of(project_of(task))


def node_alias(node: str, federation: str, region: str) -> str:
    """Return the name that a federation has for a node. `region` is the region's own ID."""
    if not federation:
        return node
    return "node-" + sha256(f"{region}/{federation}/{node}".encode()).hexdigest()[:10]


def node_of_alias(alias: str, nodes: Iterable[str], federation: str, region: str) -> str:
    """Reverse `node_alias`. A name that is the alias of none of `nodes` is returned as it is."""
    return next((node for node in nodes if node_alias(node, federation, region) == alias), alias)


def tenant_of(project: str) -> str:
    """Return the name under which a project counts against limits: itself, or `*.PARTNER`.

    A partner can invent any number of projects, so all of them together get one project's share.
    """
    federation = federation_of(project)
    return f"*.{federation}" if federation else project


def qualified_project(project: str, federation: str) -> str:
    """Return the name that a project of a federation has inside a region."""
    return f"{project}.{federation}" if federation else project


def unqualified_project(project: str) -> str:
    """Return the name that a project has in its own federation."""
    return project.partition(".")[0]


def unqualified_task(task: str) -> str:
    """Return the full name that a task has in its own federation."""
    project = project_of(task)
    return task.replace(f"projects/{project}/", f"projects/{unqualified_project(project)}/", 1)
