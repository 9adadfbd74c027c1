"""Admit, appoint and remove the members of projects (docs/tasks/shared-projects.md)."""

import asyncio
import re
from dataclasses import replace

from federation.domain.billing.payers import project_name_error
from federation.domain.events import CancelTask, ChangeService, SetMember
from federation.domain.members import role_change_error
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.credentials import (
    CredentialKind,
    CredentialStore,
    StoredCredential,
)
from federation.server.ownership import require_manager
from federation.server.secrets import Secrets
from federation.server.task.reader import TaskReader
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import Role, parse
from intertie.model.members import MemberRemoval, MemberRole, ProjectMember
from intertie.model.services import Service
from intertie.model.task import Task
from serverlib.enrollment.tokens import StoredJoinToken, invalid_token_error
from serverlib.rpc.layers.authorization import denied
from serverlib.runtime.commit_loop import CommitLoop

MAX_LISTED_TASKS = 100
MAX_OWN_INVITATIONS = 10
_CANCELLED_AT_ONCE = 200
_LOGIN_SUFFIX = re.compile(r"-[0-9a-f]{10}$")
"""The part of an `OidcUser.name` that stays when the user is renamed at the provider."""


class MemberAdmin:
    """Keeps the member records and the enrollment ledger in step. A `subject` is a SPIFFE ID."""

    def __init__(
        self,
        enrollment: EnrollmentContext,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        secrets: Secrets,
    ) -> None:
        self.tasks = tasks
        self._secrets = secrets
        self._enrollment = enrollment
        self._credentials = CredentialStore(enrollment)
        self._commit_loop = commit_loop

    def member_of(self, subject: str, role: MemberRole = MemberRole.MEMBER) -> ProjectMember:
        """Return a new record. Its project is empty if the subject belongs to none."""
        id_ = parse(subject, self._enrollment.access.trust_domain)
        return ProjectMember(project=id_.project or "", name=id_.name, role=role)

    def check_invitation(self, caller: Identity, subject: str, role: MemberRole) -> str:
        """Check that the caller may hand out an identity. Return a warning for them, or "".

        Whoever holds a name can reach its private data, so a manager cannot issue a person's again.
        """
        member = self.member_of(subject, role)
        require_manager(self.tasks, caller, member.project, f"create the identity {subject}")
        if taken := project_name_error(member.project, self.tasks.core.registry.records):
            raise taken
        before = self.check_role(member)
        is_person = before in (MemberRole.MEMBER, MemberRole.MANAGER)
        if caller.role is not Role.ADMIN and (is_person or _LOGIN_SUFFIX.search(member.name)):
            raise error(
                Reason.ALREADY_EXISTS,
                f"member: the name {member.name} is taken, or reserved for a login.",
                remedy="For another person, choose another name. To add a computer, an "
                f"administrator or {member.name} runs: "
                f"intertie project member invite {member.name} --project {member.project}",
            )
        if not is_person:
            return ""
        return (
            f"{member.name} is already a {before} of {member.project}. This token gives access to "
            "their tasks, workspaces, secrets and caches. For another person, choose another name."
        )

    async def check_own_invitation(self, caller: Identity) -> None:
        """Check that a member may add a computer to their own name.

        A login or a service account must not get a credential that outlives its own.
        """
        credential = await self._credentials.get(credential_of(caller.serial))
        if credential is None or credential.kind is not CredentialKind.TOKEN:
            raise error(
                Reason.PERMISSION_DENIED,
                f"{caller} did not join with an invitation, so it cannot add a computer.",
                remedy="Run `intertie login` on that computer, or ask an administrator.",
            )
        self._credentials.check_active(credential)
        name = str(caller)
        tokens = await self._enrollment.registry.tokens()
        if sum(each.creator == each.subject == name for each in tokens) >= MAX_OWN_INVITATIONS:
            message = f"{caller} has created {MAX_OWN_INVITATIONS} tokens for itself recently."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy="Ask an administrator for one.")

    def exists(self, subject: str) -> bool:
        """Return whether a subject is a current member of a project."""
        member = self.member_of(subject)
        role = self.tasks.core.members.role(member.project, member.name)
        return role not in (None, MemberRole.REMOVED)

    def check_redemption(self, token: StoredJoinToken) -> None:
        """Refuse a token whose name was taken, or whose creator was revoked, in the meantime."""
        serial = token.creator_serial
        if serial and not token.uses and self._enrollment.bans.covers(token.creator, serial):
            raise invalid_token_error("revoked", "The join token was revoked with its creator.")
        if not token.uses and not token.replaces_key and self.exists(token.subject):
            raise error(
                Reason.ALREADY_EXISTS,
                f"{token.subject} is taken by another key, which joined after this invitation.",
                remedy="Ask for another name. Only an administrator can replace a lost key.",
            )

    def check_role(self, member: ProjectMember) -> MemberRole | None:
        """Return a name's current role. Raises BANNED or ALREADY_EXISTS if it cannot change."""
        before = self.tasks.core.members.role(member.project, member.name)
        if rejection := role_change_error(member, before):
            raise rejection
        return before

    async def add(self, subject: str, role: MemberRole) -> None:
        """Record who has joined. A manager who joins again stays a manager."""
        member = self.member_of(subject, role)
        if member.project and self.check_role(member) not in (role, MemberRole.MANAGER):
            await self._commit(SetMember(member=member))

    def subject_of_login(self, subject: str) -> str:
        """Return the subject of a user's first login, so that a renamed user keeps their work."""
        member = self.member_of(subject)
        suffix = member.name[member.name.rindex("-") :]
        known = self.tasks.core.members.of_project(member.project)
        name = next((each.name for each in known if each.name.endswith(suffix)), member.name)
        return subject.removesuffix(member.name) + name

    async def log_in(self, subject: str, managed: tuple[str, ...]) -> None:
        """Record a login. `managed` has the projects that the user's groups let them manage."""
        member = self.member_of(subject)
        before = self.tasks.core.members.get(member.project, member.name)
        if member.project in managed:
            member = changed(member, role=MemberRole.MANAGER, by_group=True)
        elif not member.project or (before is not None and not before.by_group):
            return
        elif before is not None:
            await self._revoke_invitations(subject)
        await self._commit(SetMember(member=member, force=True))

    def find(self, caller: Identity, project: str, name: str) -> str:
        """Return the subject of a member to manage. Raises PERMISSION_DENIED or NOT_FOUND."""
        require_manager(self.tasks, caller, project, "manage members")
        if self.tasks.core.members.get(project, name) is None:
            message = f"member: nobody named {name[:63]!r} has joined or used project {project}."
            raise error(Reason.NOT_FOUND, message, remedy="Run: intertie project show")
        return f"spiffe://{self._enrollment.access.trust_domain}/project/{project}/{name}"

    async def set_manager(self, subject: str, *, manager: bool) -> ProjectMember:
        """Appoint or demote a member. Raises WRONG_STATE for the last manager."""
        member = self.member_of(subject, MemberRole.MANAGER if manager else MemberRole.MEMBER)
        before = self.tasks.core.members.get(member.project, member.name)
        if before is not None and before.by_group:
            raise error(
                Reason.WRONG_STATE,
                f"member: a group at the identity provider makes {member.name} a manager.",
                remedy="Change the group. That takes effect at their next login.",
            )
        await self._commit(SetMember(member=member))
        if not manager:
            await self._revoke_invitations(subject)
        return member

    async def preview(self, subject: str) -> MemberRemoval:
        """Return the API keys, tasks and services that removing a member would affect."""
        member = self.member_of(subject)
        services, work = self._work_of(member)
        tasks = [task.id for task in work if not task.is_workspace]
        accounts = {self.member_of(c.newest.subject).name for c in await self._created_by(subject)}
        is_last = self.tasks.core.members.last_manager_error(member.project, member.name)
        return MemberRemoval(
            keys=tuple(f"{service.name}/{key}" for service, key in self._keys_of(member)),
            service_accounts=tuple(sorted(accounts)),
            tasks=tuple(tasks[:MAX_LISTED_TASKS]),
            task_count=len(tasks),
            workspaces=tuple(task.display_name for task in work if task.is_workspace),
            services=tuple(service.name for service in services),
            was_last_manager=is_last is not None,
        )

    async def remove(
        self,
        caller: Identity,
        subject: str,
        reason: str,
        *,
        end_work: bool = False,
        force: bool = False,
    ) -> MemberRemoval:
        """Ban a member, and revoke what they could still use. A repetition completes the rest."""
        removal = await self.preview(subject)
        member = self.member_of(subject, MemberRole.REMOVED)
        await self._commit(SetMember(member=member, force=force))
        await self._enrollment.ban(caller, subject, "", reason)
        await self._revoke_invitations(subject)
        for credential in await self._created_by(subject):
            why = f"its creator {member.name} was removed"
            await self._credentials.revoke(credential, str(caller), why)
        for service, key in self._keys_of(member):
            await self._commit(ChangeService(path=service.path, revoke_key=key))
        if end_work:
            await self._end_work(member, caller)
        if end_work or not any(self._work_of(member)):
            await self._secrets.delete_personal(member.project, member.name)
        return removal

    async def _end_work(self, member: ProjectMember, caller: Identity) -> None:
        services, tasks = self._work_of(member)
        for service in services:
            await self._commit(ChangeService(path=service.path, delete=True))
        # Newest first, so that a task is cancelled before its upstream task can fail it.
        tasks.sort(key=lambda task: -task.created_ms)
        for start in range(0, len(tasks), _CANCELLED_AT_ONCE):
            events = (
                CancelTask(
                    correlation_id=0,
                    id=task.id,
                    project=task.project,
                    reason=f"{member.name} was removed from the project",
                    actor=str(caller),
                    request_id=self._enrollment.ids.uuid7(),
                    request_digest="",
                )
                for task in tasks[start : start + _CANCELLED_AT_ONCE]
            )
            await asyncio.gather(*map(self._commit, events))

    def _work_of(self, member: ProjectMember) -> tuple[list[Service], list[Task]]:
        core = self.tasks.core
        services = [s for s in core.catalog.of_project(member.project) if s.user == member.name]
        revisions = {revision.task for service in services for revision in service.revisions}
        owner = (member.project, member.name)
        tasks = (task for task in core.tasks.live.values() if (task.project, task.user) == owner)
        return services, [task for task in tasks if not task.group and task.id not in revisions]

    def _keys_of(self, member: ProjectMember) -> list[tuple[Service, str]]:
        services = self.tasks.core.catalog.of_project(member.project)
        return [(each, key.id) for each in services for key in each.keys if key.user == member.name]

    async def _created_by(self, subject: str) -> list[StoredCredential]:
        """Return the active service credentials whose secrets a member has seen."""
        return [
            each
            for each in await self._credentials.all()
            if (each.kind, each.creator) == (CredentialKind.SERVICE, subject) and not each.revoked
        ]

    async def _revoke_invitations(self, creator: str) -> None:
        registry = self._enrollment.registry
        for token in await registry.tokens():
            if token.creator == creator and not token.uses:
                await registry.change_token(token.id, lambda each: replace(each, revoked=True))

    async def _commit(self, event: SetMember | ChangeService | CancelTask) -> None:
        try:
            await self._commit_loop.call(lambda id_: changed(event, correlation_id=id_))
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:  # The task, service or key is already gone.
                raise


def invited_location(caller: Identity, requested: str) -> str:
    """Return the location of a new identity. Residency relies on it, so managers cannot choose."""
    if caller.role is Role.ADMIN:
        return requested
    if requested not in ("", caller.location):
        raise denied("location: only an administrator may choose another location than their own.")
    return caller.location
