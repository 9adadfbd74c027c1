"""Validation of `kind: service` and the `service` section."""

import re

from intertie.model.names import MODEL, REGION, SERVICE
from intertie.model.spec import (
    Kind,
    Replicas,
    ServiceAffinity,
    ServiceProtocol,
    ServiceSpec,
    TaskSpec,
)
from intertie.model.units import HOUR_MS
from intertie.model.validate.limits import MAX_SERVICE_REGIONS
from intertie.model.validate.violations import Violations
from intertie.model.variants import max_nodes

MAX_REPLICAS = 256
CORS_ORIGIN = re.compile(
    r"\*|(?!http:.*:80$|https:.*:443$)"
    r"[a-z][a-z-]{0,30}://([a-z0-9.-]{1,128}|\[[0-9a-f:]{2,45}\])(:[0-9]{1,5})?"
)
"""An origin as browsers send it (RFC 6454, 6.2). Any other spelling would never match."""
_PATH = re.compile(r"/[A-Za-z0-9/._~=&?-]{0,255}")
"""A proxy's configuration quotes the path, so it has no spaces, quotes or expansions."""


def check_service(spec: TaskSpec, violations: Violations) -> None:
    """Check the `service` section, and that the other fields make sense for a service."""
    if spec.kind is not Kind.SERVICE:
        if spec.service is not None:
            violations.contradiction("service", "needs kind: service")
        return
    if not SERVICE.fullmatch(spec.name):
        violations.add(
            "name",
            f"{spec.name[:80]!r} is not a valid service name: use up to 40 of a-z, 0-9 and -, "
            "starting with a letter",
        )
    only_for_tasks = {
        "array": spec.array or spec.indexes or spec.matrix,
        "gang": max_nodes(spec) > 1,
        "checkpoint": spec.checkpoint,
        "resume_from": spec.resume_from,
        "run.timeout": spec.run.timeout,
        "tolerance.deadline": spec.tolerance.deadline,
    }
    for field in (field for field, is_set in only_for_tasks.items() if is_set):
        violations.contradiction(field, "does not apply to a service", remedy=f"Remove {field}.")
    if spec.service is not None:
        _check_section(spec.service, violations)
        _check_models(spec.service, violations)
        check_replicas(spec.service.replicas, violations)


def _check_section(service: ServiceSpec, violations: Violations) -> None:
    for i, origin in enumerate(service.cors):
        if not CORS_ORIGIN.fullmatch(origin):
            violations.add(
                f"service.cors[{i}]",
                f"{origin[:80]!r} must be * or an origin such as https://app.example.org: "
                "in lower case, without a path, a final slash or a default port",
            )
    numbers = {
        "port": service.port,
        "concurrency": service.concurrency,
        "websockets": service.websockets,
    }
    for name, number in numbers.items():
        if not 1 <= number <= 65_535:
            violations.add(f"service.{name}", f"{number} is not between 1 and 65535")
    if not 0 <= service.wait_cost <= 10_000:
        violations.add("service.wait_cost", f"{service.wait_cost} is not between 0 and 10000")
    durations = {
        "readiness.timeout": service.readiness.timeout,
        "queue_timeout": service.queue_timeout,
        "request_timeout": service.request_timeout,
        "scale_down_after": service.scale_down_after,
        "max_rtt": service.max_rtt or 1,
    }
    for name, ms in durations.items():
        if not 0 < ms <= 24 * HOUR_MS:
            violations.add(f"service.{name}", "must be between 1ms and 24h")
    if (path := service.readiness.path) and not _PATH.fullmatch(path):
        violations.add(
            "service.readiness.path",
            f"{path[:80]!r} must start with / and contain only letters, digits and /._~=&?-",
        )


def _check_models(service: ServiceSpec, violations: Violations) -> None:
    models = service.models
    if len(set(models)) < len(models):
        violations.add("service.models", "must list each name once")
    for i, model in enumerate(models):
        if not MODEL.fullmatch(model):
            violations.add(
                f"service.models[{i}]",
                f"{model[:80]!r} must have 1 to 128 letters, digits and _.:/@+=~-",
            )
    if service.protocol is not ServiceProtocol.HTTP:
        if models:
            violations.contradiction("service.models", "needs service.protocol: http")
        if service.affinity is not ServiceAffinity.NONE:
            violations.contradiction("service.affinity", "needs service.protocol: http")


def check_replicas(replicas: Replicas, violations: Violations) -> None:
    """Check that the bounds of the whole service and of each region can all be met."""
    field, names = "service.replicas", [region.name for region in replicas.regions]
    if len(set(names)) < len(names) or len(names) > MAX_SERVICE_REGIONS:
        violations.add(
            f"{field}.regions", f"must list at most {MAX_SERVICE_REGIONS} regions, each once"
        )
    bounds = {field: replicas.bounds}
    for i, region in enumerate(replicas.regions):
        bounds[f"{field}.regions[{i}]"] = region.bounds
        if not REGION.fullmatch(region.name):
            violations.add(f"{field}.regions[{i}].name", f"{region.name[:80]!r} is not a region ID")
    for path, (low, high) in bounds.items():
        if not (0 <= low <= MAX_REPLICAS and 0 <= high <= MAX_REPLICAS):
            violations.add(path, f"min and max must be between 0 and {MAX_REPLICAS}")
        elif low > high:
            violations.contradiction(f"{path}.max", f"is {high}, but at least {low} must run")
    allowed = sum(region.bounds[1] for region in replicas.regions)
    if replicas.regions and allowed < (replicas.min or 0):
        violations.contradiction(f"{field}.min", f"is more than the {allowed} that regions allow")
