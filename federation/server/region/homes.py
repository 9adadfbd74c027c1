"""Compare the homes that projects have chosen with those that regions announce."""

from federation.domain.core import FederationCore
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.home_agreement import HomeAgreement, HomeState


def home_agreements(core: FederationCore, region: str, reader: Identity) -> list[HomeAgreement]:
    """Return the homes in a region that `reader` may see, ordered by project.

    What a region announces is public. A choice that it has not accepted is visible only to that
    project, the region's operators and administrators.
    """
    member = core.fleet.members.get(region)
    summary = member.summary if member is not None else None
    accepted = set(summary.lending.home_projects if summary and summary.lending else ())
    chosen = {project.id for project in core.projects.records.values() if project.home == region}
    if reader.role is not Role.ADMIN and reader.region != region:
        chosen &= {*accepted, reader.project}

    def state_of(project: str) -> HomeState:
        if project not in chosen:
            return HomeState.NEEDS_MANAGER
        if core.router.refusal(project, region):
            return HomeState.UNTRUSTED
        if summary is None:
            return HomeState.UNKNOWN
        return HomeState.AGREED if project in accepted else HomeState.NEEDS_OPERATOR

    return [
        HomeAgreement(project=project, region=region, state=state_of(project))
        for project in sorted(accepted | chosen)
    ]
