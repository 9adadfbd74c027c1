"""The lending policy and the trust that `intertie server init` gives a lab.

An empty list of projects or regions allows all. So a lab's lists always name the lab itself.
"""

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.project import ProjectTrust


def initial_lending(project: str) -> Lending:
    """Return the policy of a new lab: it is the home of its project, and admits no other."""
    return Lending(projects=(project,), home_projects=(project,))


def initial_trust(region: str) -> ProjectTrust:
    """Return the trust of a new lab's project: only its own region."""
    return ProjectTrust(regions=(region,))


def trust_with(trust: ProjectTrust, region: str) -> ProjectTrust:
    """Return settings that also trust another region."""
    if not trust.regions or region in trust.regions:
        return trust
    return changed(trust, regions=tuple(sorted((*trust.regions, region))))
