"""Validation of `connect` and `placement.spread`."""

from intertie.model.arrays import is_array
from intertie.model.dependencies import upstreams_of
from intertie.model.names import is_task_reference
from intertie.model.spec import Kind, TaskSpec
from intertie.model.validate.violations import Violations

_PORTS = range(1, 65_536)
_MAX_RTT_MS = 60_000


def check_links(spec: TaskSpec, violations: Violations) -> None:
    """Check each link, and that the task has a loopback interface of its own for them."""
    if spec.placement.spread and not is_array(spec):
        violations.contradiction("placement.spread", "needs array, indexes or matrix")
    if not spec.connect:
        return
    if spec.service is not None or spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        violations.contradiction("connect", "is not supported for services and workspaces")
    gangs = (spec.gang, *(variant.gang for variant in spec.run.variants))
    if any(gang is not None and gang.rdma and gang.nodes > 1 for gang in gangs):
        problem = "gang.rdma uses the host's network, where other tenants could reach the link"
        violations.contradiction("connect", problem, remedy="Remove gang.rdma.")
    upstream = upstreams_of(spec)
    listeners: dict[int, str] = {}
    for i, link in enumerate(spec.connect):
        field = f"connect[{i}]"
        if not is_task_reference(link.task):
            violations.add(f"{field}.task", f"{link.task[:80]!r} is not the name or ID of a task")
        elif link.task in upstream:
            problem = f"{link.task} must be running, but this task also waits for its end"
            remedy = "Remove the dependency: a task waits for the start of its targets anyway."
            violations.contradiction(f"{field}.task", problem, remedy=remedy)
        if link.port not in _PORTS:
            violations.add(f"{field}.port", f"{link.port} is not between 1 and 65535")
        elif link.listen_port not in _PORTS:
            violations.add(f"{field}.local_port", f"{link.local_port} is not between 1 and 65535")
        elif (first := listeners.setdefault(link.listen_port, field)) != field:
            problem = f"{first} already uses port {link.listen_port} of this task"
            violations.contradiction(field, problem, remedy=f"Set another {field}.local_port.")
        if not 0 <= link.max_rtt <= _MAX_RTT_MS:
            violations.add(f"{field}.max_rtt", "is not between 0 (no limit) and 60s")
