"""Converters for projects and billing accounts (federation.v1)."""

from intertie.api.federation.v1 import (
    account_service_pb2,
    enrollment_service_pb2,
    notification_service_pb2,
    project_service_pb2,
    region_service_pb2,
)
from intertie.model.account import AccountSettings, AccountStatus, Package
from intertie.model.activity import Activity
from intertie.model.home_agreement import HomeAgreement
from intertie.model.members import MemberRemoval, ProjectMember
from intertie.model.notifications import NotificationTarget
from intertie.model.project import Project, ProjectSettings, ProjectTrust
from intertie.wire.mapping import mapper

PROJECT = mapper(Project, project_service_pb2.Project)
PROJECT_TRUST = mapper(ProjectTrust, project_service_pb2.ProjectTrust)
ACTIVITY = mapper(Activity, project_service_pb2.Activity)
PROJECT_SETTINGS = mapper(ProjectSettings, project_service_pb2.ProjectSettings)
ACCOUNT_STATUS = mapper(AccountStatus, account_service_pb2.AccountStatus)
ACCOUNT_SETTINGS = mapper(AccountSettings, account_service_pb2.AccountSettings)
PACKAGE = mapper(Package, account_service_pb2.Package)
MEMBER = mapper(ProjectMember, enrollment_service_pb2.ProjectMember)
MEMBER_REMOVAL = mapper(MemberRemoval, enrollment_service_pb2.MemberRemoval)
NOTIFICATION_TARGET = mapper(NotificationTarget, notification_service_pb2.NotificationTarget)
HOME_AGREEMENT = mapper(HomeAgreement, region_service_pb2.HomeAgreement)
