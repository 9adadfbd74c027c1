"""Validation of task specs, shared by the SDK, the federation and regions.

`validate` reports all violations in one error. `with_defaults` adds the defaults of the task's
kind. `resource_requests` returns the resources that a task needs. Validation does not depend on the
available regions: a task that no region can run today is valid and waits.
"""

from collections.abc import Iterator

from intertie.model.spec import TaskSpec
from intertie.model.validate.counts import check_counts
from intertie.model.validate.data import check_data
from intertie.model.validate.defaults import with_defaults
from intertie.model.validate.links import check_links
from intertie.model.validate.pipelines import check_array, check_dependencies
from intertie.model.validate.places import check_places
from intertie.model.validate.requests import resource_request, resource_requests
from intertie.model.validate.resources import check_resources
from intertie.model.validate.run import check_run
from intertie.model.validate.schedules import check_times
from intertie.model.validate.services import check_service
from intertie.model.validate.task import check_task
from intertie.model.validate.variants import check_variants
from intertie.model.validate.violations import Violations
from intertie.model.validate.workspaces import check_workspace

__all__ = ["resource_request", "resource_requests", "validate", "validation_steps", "with_defaults"]


def validate(spec: TaskSpec, *, packed: bool = True) -> None:
    """Reject a spec that is invalid, contradictory or exceeds a limit.

    Args:
        spec: The spec, before or after `with_defaults`.
        packed: Whether files must have digests, which servers always require. A client passes False
            before it has uploaded `run.workdir`.

    Raises:
        CallerError: The spec is invalid. The error lists a violation for each invalid field.
    """
    for _ in validation_steps(spec, packed=packed):
        pass


def validation_steps(spec: TaskSpec, *, packed: bool = True) -> Iterator[None]:
    """Do the work of `validate` in steps of a few milliseconds, between which a server can pause.

    The time is linear in the size of the spec. Each check can rely on the lengths of all lists.
    """
    check_counts(spec)
    violations = Violations()
    check_task(spec, violations)
    yield from check_run(spec, violations, packed=packed)
    yield from check_data(spec, violations, packed=packed)
    yield from check_array(spec, violations)
    check_dependencies(spec, violations)
    check_times(spec, violations)
    check_links(spec, violations)
    yield
    check_resources(spec, violations)
    check_variants(spec, violations)
    check_places(spec, violations)
    check_service(spec, violations)
    check_workspace(spec, violations)
    violations.raise_if_any()
    yield
