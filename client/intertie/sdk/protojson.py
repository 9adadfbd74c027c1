"""Convert resources to ProtoJSON with the protocol's field names.

Timestamps are RFC 3339, durations look like `1.5s`, 64-bit integers are strings, and fields with
default values are omitted. A client in any language prints the same JSON for the same message.
"""

import logging
from collections.abc import Mapping
from typing import Any

from google.protobuf.json_format import MessageToDict

from intertie.base.partial import complete_class, known_part
from intertie.errors import IntertieError, Reason
from intertie.model.account import AccountStatus
from intertie.model.changes import Rehearsal, Setting
from intertie.model.condition import ServiceStatus
from intertie.model.debug import RankStats
from intertie.model.forecast import Forecast
from intertie.model.home_agreement import HomeAgreement
from intertie.model.lending import Lending, Reclaim
from intertie.model.members import MemberRemoval, ProjectMember
from intertie.model.notifications import NotificationTarget
from intertie.model.outputs import TaskOutput
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.project import Project
from intertie.model.providers import PilotInfo
from intertie.model.queueing import ProjectShare, QueuedRun, QueueStatus, ReservedNodes
from intertie.model.secrets import Secret
from intertie.model.service_routes import KeyUsage
from intertie.model.services import Service, ServiceKey
from intertie.model.spec import FileRef, TaskSpec
from intertie.model.storage import StorageReport
from intertie.model.task import Plan, Run, Task, TaskEvent
from intertie.rules.audit.entry import AuditEntry
from intertie.sdk.membership.values import (
    BAN,
    CREDENTIAL,
    DRAIN,
    IDENTITY,
    JOIN,
    TOKEN,
    WHO_AM_I,
    Ban,
    Credential,
    Drain,
    IssuedIdentity,
    Join,
    JoinToken,
    WhoAmI,
)
from intertie.sdk.policy.client import VERSION, PolicyVersion
from intertie.sdk.resources import (
    LENDING,
    NODE,
    POOL_RUN,
    RECLAIM,
    REGION,
    Node,
    PoolRun,
    Region,
)
from intertie.wire.audit import ENTRY
from intertie.wire.changes import REHEARSAL, SETTING
from intertie.wire.mapping import Mapper
from intertie.wire.pool import (
    FORECAST,
    PILOT_INFO,
    PROJECT_SHARE,
    QUEUE_STATUS,
    QUEUED_RUN,
    RESERVED_NODES,
)
from intertie.wire.projects import (
    ACCOUNT_STATUS,
    HOME_AGREEMENT,
    MEMBER,
    MEMBER_REMOVAL,
    NOTIFICATION_TARGET,
    PROJECT,
)
from intertie.wire.secrets import RANK_STATS, SECRET_INFO
from intertie.wire.status import POOL_OVERVIEW, STATUS, STORAGE
from intertie.wire.tasks import (
    EVENT,
    FILE_REF,
    KEY_USAGE,
    PLAN,
    RUN,
    SERVICE,
    SERVICE_KEY,
    SPEC,
    TASK,
    TASK_OUTPUT,
)

_log = logging.getLogger("intertie.files")

_MAPPERS: Mapping[type[Any], Mapper[Any, Any]] = {
    Task: TASK,
    Service: SERVICE,
    ServiceKey: SERVICE_KEY,
    KeyUsage: KEY_USAGE,
    Secret: SECRET_INFO,
    NotificationTarget: NOTIFICATION_TARGET,
    RankStats: RANK_STATS,
    TaskSpec: SPEC,
    FileRef: FILE_REF,
    Run: RUN,
    TaskEvent: EVENT,
    Plan: PLAN,
    Project: PROJECT,
    HomeAgreement: HOME_AGREEMENT,
    ProjectMember: MEMBER,
    MemberRemoval: MEMBER_REMOVAL,
    AccountStatus: ACCOUNT_STATUS,
    Region: REGION,
    Node: NODE,
    PoolRun: POOL_RUN,
    QueueStatus: QUEUE_STATUS,
    QueuedRun: QUEUED_RUN,
    ReservedNodes: RESERVED_NODES,
    ProjectShare: PROJECT_SHARE,
    PilotInfo: PILOT_INFO,
    Forecast: FORECAST,
    Lending: LENDING,
    Reclaim: RECLAIM,
    TaskOutput: TASK_OUTPUT,
    ServiceStatus: STATUS,
    PoolOverview: POOL_OVERVIEW,
    StorageReport: STORAGE,
    AuditEntry: ENTRY,
    JoinToken: TOKEN,
    Join: JOIN,
    Ban: BAN,
    Credential: CREDENTIAL,
    Drain: DRAIN,
    IssuedIdentity: IDENTITY,
    WhoAmI: WHO_AM_I,
    PolicyVersion: VERSION,
    Setting: SETTING,
    Rehearsal: REHEARSAL,
}


def json_of(value: object) -> dict[str, Any]:
    """Return the JSON object for a resource."""
    try:
        message = _MAPPERS[complete_class(type(value))].to_pb(value)
    except IntertieError as exc:
        if exc.reason is not Reason.VERSION_UNSUPPORTED:
            raise
        _log.warning("the output lacks settings that this client does not know. %s", exc.remedy)
        return json_of(known_part(value))
    return MessageToDict(message, preserving_proto_field_name=True)
