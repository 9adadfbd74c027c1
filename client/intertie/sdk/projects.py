"""Client for the projects and billing accounts of a federation."""

from collections.abc import AsyncIterator

from google.protobuf.message import Message

from intertie.api.federation.v1 import account_service_pb2 as account_pb
from intertie.api.federation.v1 import notification_service_pb2 as notification_pb
from intertie.api.federation.v1 import project_service_pb2 as pb
from intertie.api.federation.v1.account_service_pb2_grpc import AccountServiceStub
from intertie.api.federation.v1.notification_service_pb2_grpc import NotificationServiceStub
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.base.partial import upgrade_error
from intertie.model.account import AccountSettings, AccountStatus, Package
from intertie.model.activity import Activity
from intertie.model.names import full_name
from intertie.model.notifications import NotificationTarget
from intertie.model.project import Project, ProjectSettings, ProjectTrust
from intertie.model.states import OnDisconnect
from intertie.sdk.calls.client import ServiceClient
from intertie.wire.projects import (
    ACCOUNT_SETTINGS,
    ACCOUNT_STATUS,
    ACTIVITY,
    NOTIFICATION_TARGET,
    PACKAGE,
    PROJECT,
    PROJECT_SETTINGS,
    PROJECT_TRUST,
)


class ProjectClient(ServiceClient):
    """Reads and changes projects and accounts. A user may only read their own."""

    async def get(self, project: str) -> Project:
        """Return a project by its ID or full name. Raises NOT_FOUND."""
        request = pb.GetProjectRequest(name=full_name("projects", project))
        return PROJECT.from_pb(
            await self.connection.unary(ProjectServiceStub, "GetProject", request)
        )

    async def list(self) -> AsyncIterator[Project]:
        """Yield the projects that the caller may read, ordered by ID."""
        request = pb.ListProjectsRequest(page_size=1_000)
        async for page in self.connection.pages(ProjectServiceStub, "ListProjects", request):
            for project in page.projects:
                yield PROJECT.from_pb(project)

    async def set_trust(
        self, project: str, trust: ProjectTrust, *, stop_runs: bool = False, reason: str = ""
    ) -> ProjectTrust:
        """Replace a project's trusted regions and default residency, and return them.

        Raises:
            IntertieError: WRONG_STATE if that would stop runs, unless `stop_runs` is set.
        """
        request = pb.SetProjectTrustRequest(
            name=full_name("projects", project),
            trust=PROJECT_TRUST.to_pb(trust),
            stop_runs=stop_runs,
            reason=reason,
        )
        response = await self.connection.unary(ProjectServiceStub, "SetProjectTrust", request)
        return PROJECT_TRUST.from_pb(response)

    async def set_home(
        self,
        project: str,
        home: str,
        *,
        on_disconnect: OnDisconnect | None = None,
        reason: str = "",
    ) -> Project:
        """Replace a project's home and its default `on_disconnect`, and return the project.

        `home` is a region's ID, or "" for none. It takes effect when that region's lending policy
        lists the project in `home_projects`. `on_disconnect` is STAY or None.

        Raises:
            IntertieError: INVALID_FIELD for an unknown or untrusted region.
        """
        if on_disconnect not in (None, *OnDisconnect):  # The caller has read it from the project.
            raise upgrade_error("The project has an on_disconnect that this client does not know.")
        request = pb.SetProjectHomeRequest(
            name=full_name("projects", project),
            home=home,
            on_disconnect=f"ON_DISCONNECT_{on_disconnect.name}" if on_disconnect else None,
            reason=reason,
        )
        response = await self.connection.unary(ProjectServiceStub, "SetProjectHome", request)
        return PROJECT.from_pb(response)

    async def activity(self, project: str = "") -> Activity:
        """Return where the unfinished tasks of a project are, by default of all readable ones."""
        request = pb.GetActivityRequest(name=project and full_name("projects", project))
        return ACTIVITY.from_pb(
            await self.connection.unary(ProjectServiceStub, "GetActivity", request)
        )

    async def set(
        self, project: str, settings: ProjectSettings, *, create: bool = False, reason: str = ""
    ) -> Project:
        """Create or update a project, and return it. `reason` is recorded in the audit log.

        Raises:
            IntertieError: ALREADY_EXISTS or NOT_FOUND if `create` does not match.
        """
        request = (pb.CreateProjectRequest if create else pb.UpdateProjectRequest)(
            name=full_name("projects", project),
            settings=PROJECT_SETTINGS.to_pb(settings),
            reason=reason,
        )
        method = "CreateProject" if create else "UpdateProject"
        return PROJECT.from_pb(await self.connection.unary(ProjectServiceStub, method, request))

    async def account(self, account: str = "") -> AccountStatus:
        """Return a billing account, by default the payer of the caller's project."""
        request = account_pb.GetAccountRequest(name=account and full_name("accounts", account))
        return await self._account_call("GetAccount", request)

    async def accounts(self) -> AsyncIterator[AccountStatus]:
        """Yield the billing accounts that the caller may read, ordered by ID."""
        request = account_pb.ListAccountsRequest(page_size=100)
        async for page in self.connection.pages(AccountServiceStub, "ListAccounts", request):
            for status in page.accounts:
                yield ACCOUNT_STATUS.from_pb(status)

    async def set_account(
        self, account: str, settings: AccountSettings, *, create: bool = False, reason: str = ""
    ) -> AccountStatus:
        """Create or update a billing account. See `set`."""
        request = (account_pb.CreateAccountRequest if create else account_pb.UpdateAccountRequest)(
            name=full_name("accounts", account),
            settings=ACCOUNT_SETTINGS.to_pb(settings),
            reason=reason,
        )
        return await self._account_call("CreateAccount" if create else "UpdateAccount", request)

    async def add_package(self, account: str, package: Package, reason: str = "") -> AccountStatus:
        """Add a prepaid package. Repeating the call with the same package has no effect."""
        request = account_pb.AddPackageRequest(
            name=full_name("accounts", account), package=PACKAGE.to_pb(package), reason=reason
        )
        return await self._account_call("AddPackage", request)

    async def notification_target(self) -> NotificationTarget:
        """Return where the caller's notifications go, and whether they arrive."""
        request = notification_pb.GetNotificationTargetRequest()
        call = self.connection.unary(NotificationServiceStub, "GetNotificationTarget", request)
        return NOTIFICATION_TARGET.from_pb(await call)

    async def set_notification_target(self, url: str) -> NotificationTarget:
        """Send a test message to an Apprise URL, and make it the caller's target. "" deletes it.

        Raises:
            IntertieError: INVALID_FIELD if the URL is not permitted or does not work; WRONG_STATE
                if the federation permits no host.
        """
        request = notification_pb.SetNotificationTargetRequest(url=url)
        call = self.connection.unary(
            NotificationServiceStub, "SetNotificationTarget", request, timeout_s=60
        )
        return NOTIFICATION_TARGET.from_pb(await call)

    async def _account_call(self, method: str, request: Message) -> AccountStatus:
        response = await self.connection.unary(AccountServiceStub, method, request)
        return ACCOUNT_STATUS.from_pb(response)
