"""Keep the names of payers and regions distinct.

Usage records identify the payer by name only, and a region's own work is recorded under its ID and
is free (docs/billing/metering.md). A project with the same name would run there for free and could
read the region's records. So the second to use a name is rejected.
"""

from collections.abc import Callable, Container

from intertie.errors import IntertieError, Reason, error


def project_name_error(
    project: str, regions: Container[str], what: str = "project"
) -> IntertieError | None:
    """Return an error if a region has the name of a project, or of an account."""
    if project not in regions:
        return None
    return error(
        Reason.PERMISSION_DENIED,
        (
            f"The {what} {project} has the name of the region {project}: usage records could not "
            "identify the payer."
        ),
        remedy=f"Give the {what} another name.",
        metadata={"project": project, "region": project},
    )


def region_name_error(region: str, is_project: Callable[[str], bool]) -> IntertieError | None:
    """Return an error if a project has the region's name."""
    if not is_project(region):
        return None
    return error(
        Reason.PERMISSION_DENIED,
        (
            f"The region {region} has the name of the project {region}: usage records could not "
            "identify the payer."
        ),
        remedy="Join under another region id.",
        metadata={"project": region, "region": region},
    )
