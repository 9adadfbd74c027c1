"""The lending policy and the trust that `intertie server init` gives a lab.

An empty list of projects or regions allows all. So a lab's lists always name the lab itself.
"""

from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.lending import Lending
from intertie.model.project import ProjectTrust


def initial_lending(project: str) -> Lending:
    """Return the policy of a new lab: it is the home of its project, and has no guests."""
    return Lending(projects=(project,), home_projects=(project,))


def initial_trust(region: str) -> ProjectTrust:
    """Return the trust of a new lab's project: only its own region."""
    return ProjectTrust(regions=(region,))


def lending_with(policy: Lending, guest_project: str) -> Lending:
    """Return a policy that also admits another project as a guest."""
    if not policy.projects or guest_project in policy.projects:
        return policy
    return changed(policy, projects=(*policy.projects, guest_project))


def trust_with(trust: ProjectTrust, region: str) -> ProjectTrust:
    """Return settings that also trust another region."""
    if not trust.regions or region in trust.regions:
        return trust
    return changed(trust, regions=tuple(sorted((*trust.regions, region))))


def lending_without(policy: Lending, guest_project: str, own_project: str) -> Lending:
    """Return a policy that does not admit a project. Raises INVALID_FIELD if it cannot."""
    if guest_project in policy.home_projects:
        remedy = f"First run: intertie pool lend --remove-home {guest_project} --reason TEXT"
        raise invalid("--stop-sharing", f"{guest_project} is a home project here.", remedy=remedy)
    if not policy.projects:
        remedy = "First list `projects` in a policy, and run: intertie pool lend FILE --reason TEXT"
        raise invalid("--stop-sharing", "this lab lends to all projects.", remedy=remedy)
    others = tuple(project for project in policy.projects if project != guest_project)
    return changed(policy, projects=others or (own_project,))


def trust_without(trust: ProjectTrust, region: str, own_region: str) -> ProjectTrust:
    """Return settings that do not trust a region. Raises INVALID_FIELD if they trust all."""
    if not trust.regions:
        remedy = f"First list the trusted ones: intertie project trust --regions {own_region}"
        raise invalid("--stop-sharing", "this lab trusts all regions.", remedy=remedy)
    others = tuple(each for each in trust.regions if each != region)
    return changed(trust, regions=others or (own_region,))
