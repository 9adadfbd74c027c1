"""What a reader does with the fields and enum values of a newer version (ADR 66).

A server refuses an unknown part of a strict message, because it may be a constraint. It skips one
of a tolerant message. A nested message that is not listed has the class of the one around it.

Every request, session message and enum must be listed; a test fails otherwise. Responses are
tolerant. A client shows the known part of a strict message in a response, but never writes it back
(`intertie.base.partial`).
"""

import re
from collections.abc import Mapping
from functools import cache
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from intertie.errors import FieldViolation, IntertieError, Reason, error


def _names(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(" ".join(patterns).split()).replace("*", r"\w*"))


STRICT = _names(
    # Specs, and the parts of them that other messages carry.
    "TaskSpec Residency Placement Resources Replicas WorkspaceChanges UpdateSettings",
    "StartRun ServiceRoute",
    # Policies, bans, grants and metering.
    "PolicyUpdate Lending ProjectTrust Quotas BanList GrantRenewal UsageSample PushEntriesRequest",
    # What a client asks a server to change.
    "(Acknowledge|Add|Approve|Archive|BatchCreate|Close|Cordon|Create|Delete|Evict|Fence)*Request",
    "(Import|Publish|Put|Quarantine|Reject|Remove|Retry|Revoke|Rotate|Set|Share|Store)*Request",
    "(Submit|Uncordon|Update|Upload)*Request",
    "(CancelDrain|CancelReclaim|Enroll|IssueCredit|Login|OpenDispute|ReleaseNode)Request",
    "ConfirmRestoreRequest RequestJoinRequest DebugStart",
)
TOLERANT = _names(
    # Requests that change nothing.
    "(Check|Explain|Export|Follow|Get|List|Locate|Plan|Pull|Read|Stat|Watch|WhoAmI)*Request",
    "IssueCapabilityRequest",
    # Stopping a task and renewing a certificate must work with any version.
    "CancelTaskRequest BatchCancelTasksRequest Renew*Request RefreshRequest",
    # The envelopes of streams, and the routine calls of regions and nodes.
    "(Attach|Debug|DialBack|AppendLog|AwaitRanks|ClaimInput|ReleaseInput|ReserveSpace)Request",
    "Exchange(Heads|Keys)Request",
    # Session messages.
    "*Hello AgentWelcome Heartbeat Lease(Renew|Grant) (Agent|Partner)Lease",
    "ExtendHomeLease HomeLeaseStatus",
    "Summary Offer OfferRequest OfferRelease Assign AssignAck GrantRequest Ack(Run|Usage)",
    "(Cancel|Change|Launch|Prepare|Stop)Run StartMove ScheduleStop Set(IdleTimeout|TimeLimit)",
    "TimeLimitSet RunUpdate AgentRunUpdate RunClosed RunInventory InventoryRequest",
    "Resync(Request|Page|Done) Preparation(Request|Ended|Update) (Cancel|Stop)Preparation",
    "Checkpoint(Offer|Verdict) KeepSnapshots Copy(Request|Status) ReleaseCopy DeleteData",
    "DataDeleted PurgeCache ReadBytes AgentRead ByteChunk AgentByteChunk DialBack Beacons",
    "(Rtt|Bandwidth|ServiceLoad|Device)Report CheckDevices PilotStatus ServiceRoutes",
    # Information inside strict messages.
    "Token CheckpointRef AcceptedUrls WindowSize",
)

STATE_ENUMS = _names("(Task|Run|Join|Drain|Reclaim|Revision|Dispute|Partner)State Outcome Party")
"""Callers wait for these values, or bill by them. Clients refuse an unknown one too."""
CHOICE_ENUMS = _names(
    "Kind Objective Priority Isolation GangDirectories IfUnavailable RestoreScope OnDisconnect",
    "Service(Protocol|Affinity) JoinPurpose MemberRole AuditKind ReportKind SnapshotStep",
    "(Region|Home|Health|Replica)State Reachability Availability ScalingRule ClaimOutcome",
)
"""A server refuses an unknown value. A client shows it as `UNRECOGNIZED_` and its number."""
DESCRIPTIVE_ENUMS: Mapping[str, str | None] = {
    "FailureClass": "UNKNOWN",
    "DiskProblem": "NOT_WRITABLE",  # No value would mean that the disk can take runs.
    **dict.fromkeys(("ConditionKind", "ProgressStep", "WaitReason", "CheckReason", "UseKind")),
    **dict.fromkeys(("EvidenceSource", "PackageOrigin", "ScalingReason")),
    **dict.fromkeys(("ItemKind", "LocationState")),
}
"""The member that an unknown value becomes. Without one, the value is skipped. If its field is
required, the message that it describes, such as a condition, is skipped with it."""


def is_strict(name: str, *, inherited: bool = False) -> bool:
    """Return whether a message is strict, given its name and the class of the one around it."""
    return STRICT.fullmatch(name) is not None or (inherited and not TOLERANT.fullmatch(name))


def check_known(message: Message, field: str = "") -> None:
    """Raise UNKNOWN_FIELD if a server must refuse a message, whose path is `field`.

    A `TaskSpec` inside the message is left to `requested_spec`, which first checks its size. So
    one item of a batch can also fail alone.
    """
    if found := _unknown_part(message, _checks(message.DESCRIPTOR, inherited=False)):
        path, problem = found
        raise unknown_error(f"{field}{path}".lstrip(".") or "request", problem)


def is_known(message: Message) -> bool:
    """Return whether `check_known` accepts a message."""
    return _unknown_part(message, _checks(message.DESCRIPTOR, inherited=False)) is None


def is_unknown_kind(envelope: Message) -> bool:
    """Return whether an envelope of a stream has a newer member in its oneof `message`."""
    return (
        "message" in envelope.DESCRIPTOR.oneofs_by_name
        and envelope.WhichOneof("message") is None
        and len(UnknownFieldSet(envelope)) > 0
    )


def unknown_error(field: str, problem: str) -> IntertieError:
    """Return the refusal of a field or value that this version does not know."""
    return error(
        Reason.UNKNOWN_FIELD,
        f"{field}: {problem}, which this version cannot ignore.",
        remedy="Leave it out, or upgrade the side that refused it (docs/operate/upgrade.md).",
        fields=[FieldViolation(field, problem)],
    )


class _Checks:
    """What to check in one type of message. Fields that hold nothing strict are left out."""

    def __init__(self, descriptor: Any, *, strict: bool) -> None:  # noqa: ANN401 - upb's or Python's descriptor
        self.strict = strict
        self.enums: list[tuple[str, bool, frozenset[int]]] = []
        self.messages: list[tuple[str, bool, _Checks]] = []
        for field in descriptor.fields:
            enum, nested = field.enum_type, field.message_type
            if enum is not None and (strict or enum.name not in DESCRIPTIVE_ENUMS):
                self.enums.append((field.name, field.is_repeated, frozenset(enum.values_by_number)))
            # The parser keeps a map entry that has an unknown field as an unknown field of the map.
            if nested is None or nested.GetOptions().map_entry or nested.name == "TaskSpec":
                continue
            inner = _checks(nested, inherited=strict)
            if inner.strict or inner.enums or inner.messages:
                self.messages.append((field.name, field.is_repeated, inner))


@cache
def _checks(descriptor: Any, *, inherited: bool) -> _Checks:  # noqa: ANN401 - upb's or Python's descriptor
    return _Checks(descriptor, strict=is_strict(descriptor.name, inherited=inherited))


def _unknown_part(message: Message, checks: _Checks) -> tuple[str, str] | None:
    """Return the path and the description of the first part to refuse, or None."""
    if checks.strict and (unknown := UnknownFieldSet(message)):
        return "", f"has the unknown field number {unknown[0].field_number}"
    for name, is_list, known in checks.enums:
        value = getattr(message, name)
        for number in value if is_list else (value,):
            if number not in known:
                return f".{name}", f"has the unknown value {number}"
    for name, is_list, inner in checks.messages:
        if is_list:
            for index, entry in enumerate(getattr(message, name)):
                if found := _unknown_part(entry, inner):
                    return f".{name}[{index}]{found[0]}", found[1]
        elif message.HasField(name) and (found := _unknown_part(getattr(message, name), inner)):
            return f".{name}{found[0]}", found[1]
    return None
