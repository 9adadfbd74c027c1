"""The members of each project and their roles (docs/tasks/shared-projects.md, ADR 38).

A certificate names only a person and their project. The role is stored here, so that a change
applies at once to all of their certificates and console sessions.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.events import SetMember
from intertie.errors import IntertieError, Reason, error
from intertie.model.members import MemberRole, ProjectMember
from intertie.model.task import Task

MEMBER = "member"
"""Row kind of members, in the global shard."""


class ProjectMembers:
    """Owns the member records."""

    def __init__(self, effects: EffectBuffer) -> None:
        self._effects = effects
        self._by_project: dict[str, dict[str, ProjectMember]] = {}

    def load(self, member: ProjectMember) -> None:
        """Put a stored record into memory."""
        self._by_project.setdefault(member.project, {})[member.name] = member

    def of_project(self, project: str) -> list[ProjectMember]:
        """Return the members of a project, including removed ones, ordered by name."""
        return sorted(self._by_project.get(project, {}).values(), key=lambda member: member.name)

    def get(self, project: str, name: str) -> ProjectMember | None:
        """Return a member, or None if the project has never had that name."""
        return self._by_project.get(project, {}).get(name)

    def role(self, project: str, name: str) -> MemberRole | None:
        """Return the role of a name, or None."""
        member = self.get(project, name)
        return member.role if member else None

    def last_manager_error(self, project: str, name: str) -> IntertieError | None:
        """Return an error if a member is the only manager of their project."""
        managers = [m.name for m in self.of_project(project) if m.role is MemberRole.MANAGER]
        if managers != [name]:
            return None
        return error(
            Reason.WRONG_STATE,
            f"member: {name} is the last manager of project {project}.",
            remedy="Appoint another first: intertie project member update NAME --manager",
        )

    def approval_error(self, task: Task) -> IntertieError | None:
        """Return CONSENT_REQUIRED if a task's user was removed, and no current manager approves."""
        if self.role(task.project, task.user) is not MemberRole.REMOVED:
            return None
        path, _, approver = task.approved_by.rpartition("/")
        is_admin = bool(path) and not path.endswith(f"/project/{task.project}")
        if is_admin or self.role(task.project, approver) is MemberRole.MANAGER:
            return None
        return error(
            Reason.CONSENT_REQUIRED,
            f"{task.user} was removed from project {task.project}, so their work gets no new run.",
            remedy="To run it with the project's current secrets, a manager can run "
            f"`intertie task retry {task.group or task.id}`.",
        )

    def add_if_new(self, project: str, name: str) -> None:
        """Record the owner of new data. A manually issued certificate never joins."""
        if self.get(project, name) is None:
            self._store(ProjectMember(project=project, name=name))

    def set(self, event: SetMember) -> None:
        """Store a member, and reply."""
        member = event.member
        before = self.role(member.project, member.name)
        rejection = role_change_error(member, before)
        if member.role is not MemberRole.MANAGER and not event.force:
            rejection = rejection or self.last_manager_error(member.project, member.name)
        if rejection is not None:
            self._effects.fail(event.correlation_id, rejection)
            return
        self._store(member)
        self._effects.reply(event.correlation_id, None)

    def _store(self, member: ProjectMember) -> None:
        self.load(member)
        self._effects.write_global(MEMBER, f"{member.project}/{member.name}", member)


def role_change_error(member: ProjectMember, before: MemberRole | None) -> IntertieError | None:
    """Return an error if the new role would give a name, and its data, to somebody else."""
    if before in (None, member.role) or member.role is MemberRole.REMOVED:
        return None
    if before is MemberRole.REMOVED:
        message = f"member: {member.name} was removed from {member.project}, and is banned."
        remedy = "Choose another name. The files and caches of that name stay with it."
        return error(Reason.BANNED, message, remedy=remedy)
    if MemberRole.SERVICE in (before, member.role):
        kind = "service account" if before is MemberRole.SERVICE else "person"
        message = f"member: {member.name} is the name of a {kind} in {member.project}."
        return error(Reason.ALREADY_EXISTS, message, remedy="Choose another name.")
    return None
