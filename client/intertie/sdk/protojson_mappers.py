"""The mappers of `json_of` for resources other than tasks. Importing them all is slow."""

from collections.abc import Mapping
from typing import Any

from intertie.model.account import AccountStatus
from intertie.model.changes import Rehearsal, Setting
from intertie.model.condition import ServiceStatus
from intertie.model.debug import RankStats
from intertie.model.forecast import Forecast
from intertie.model.home_agreement import HomeAgreement
from intertie.model.lending import Lending, Reclaim
from intertie.model.members import MemberRemoval, ProjectMember
from intertie.model.notifications import NotificationTarget
from intertie.model.partners import PartnerStatus
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.project import Project
from intertie.model.providers import PilotInfo
from intertie.model.queueing import ProjectShare, QueuedRun, QueueStatus, ReservedNodes
from intertie.model.reservations import NodeReservation
from intertie.model.secrets import Secret
from intertie.model.service_routes import KeyUsage
from intertie.model.services import Service, ServiceKey
from intertie.model.storage import StorageReport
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
    NODE_RESERVATION,
    PARTNER_STATUS,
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
    KEY_USAGE,
    SERVICE,
    SERVICE_KEY,
)

MAPPERS: Mapping[type[Any], Mapper[Any, Any]] = {
    Service: SERVICE,
    ServiceKey: SERVICE_KEY,
    KeyUsage: KEY_USAGE,
    Secret: SECRET_INFO,
    NotificationTarget: NOTIFICATION_TARGET,
    RankStats: RANK_STATS,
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
    PartnerStatus: PARTNER_STATUS,
    PilotInfo: PILOT_INFO,
    Forecast: FORECAST,
    Lending: LENDING,
    Reclaim: RECLAIM,
    NodeReservation: NODE_RESERVATION,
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
