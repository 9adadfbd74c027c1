"""Disputes of charges (docs/billing/disputes.md)."""

from enum import StrEnum

from intertie.base.values import Value


class DisputeState(StrEnum):
    """Whether a dispute was closed, and how. An operator's answer leaves it open."""

    OPEN = "OPEN"
    CREDITED = "CREDITED"
    REJECTED = "REJECTED"
    WITHDRAWN = "WITHDRAWN"


class Dispute(Value, frozen=True, kw_only=True, omit_defaults=False):
    """A payer's objection to what one region has charged for a task.

    Attributes:
        task: The ID of a task or an array.
        number: Counts the disputes of the task, from 1.
        charge: The net charge when the dispute was opened, such as `12.5 EUR`.
        created_ms: When it was opened, in UTC.
        answer: The reason for the latest credit or rejection.
        credit_note: The number of the credit note, if there is one.
    """

    task: str
    number: int
    region: str
    project: str
    payer: str
    charge: str
    reason: str
    created_ms: int
    state: DisputeState
    answer: str = ""
    credit_note: str = ""
