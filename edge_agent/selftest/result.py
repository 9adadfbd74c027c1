"""The result of the self-test, and what the node offers as a consequence. No I/O."""

from collections.abc import Mapping
from ipaddress import IPv4Address

from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.runtime import FILTERED, HOST_NETWORK, NO_NETWORK, Sandbox
from intertie.base.values import Value, changed, field
from intertie.errors import Reason, error
from intertie.model.pool import NO_TASKS, NodeCapability

NEEDS_SANDBOX = "needs the sandbox"
_NO_SANDBOX_REMEDY = (
    "Run intertie server agent doctor. To run tasks without a sandbox and with the host's "
    "network, set sandbox.mode to `auto` (INTERTIE_AGENT_SANDBOX__MODE=auto) "
    "and leave sandbox.network unset."
)


class Support(Value, frozen=True, kw_only=True):
    """For each part of the node, why it does not work and the remedy. Empty means that it works.

    Attributes:
        tasks: No task can run.
        installation: The users of tasks cannot read the agent's files, so no task can be staged.
        limits: The kernel does not enforce some or all limits of a run.
        is_sandbox_off: The operator has turned the sandbox off.
        network: The filtered network of the sandbox.
        has_network_namespaces: Without them, every sandbox has the host's network.
        veth: That network uses only slirp4netns. This is slower, but not a problem.
        image_users: An image has only one user ID. That is normal without root, so it is not
            among the `problems`.
        device_images: An image cannot use the accelerators.
        python_builds: `run.python` cannot be built.
        caches: `run.caches` start empty, and inputs are read-only.
        needs_full_test: The full test has found a problem that the short one would miss.
        rdma: The node has RDMA devices, but a gang cannot use them.
        has_rdma: Whether RDMA devices exist and were tried.
        has_infiniband: Whether an InfiniBand port is active.
        devices: The accelerators that a task cannot open, by index.
        disk_quotas: The kernel does not enforce `resources.disk`, so a scan does. That is the case
            on most nodes, so it is not among the `problems`.
        bucket_mounts: Inputs cannot have `mode: mount`. It is optional, so it is not among the
            `problems`.
        shared_directories: A gang needs `gang.shared: []`. It is optional, too.
        conda_builds: `run.python` cannot be a conda environment. It is optional, too.
        cgroup: The supervisor's `cgroup` argument.
    """

    tasks: str = ""
    installation: str = ""
    limits: str = ""
    sandbox: str = ""
    is_sandbox_off: bool = False
    network: str = ""
    has_network_namespaces: bool = True
    veth: str = "needs the filtered network"
    images: str = ""
    image_users: str = NEEDS_SANDBOX
    device_images: str = ""
    python_builds: str = ""
    caches: str = ""
    needs_full_test: bool = False
    rdma: str = ""
    has_rdma: bool = False
    has_infiniband: bool = False
    devices: Mapping[int, str] = field(default_factory=dict)
    disk_quotas: str = NEEDS_SANDBOX
    bucket_mounts: str = NEEDS_SANDBOX
    shared_directories: str = NEEDS_SANDBOX
    conda_builds: str = "no task can run"
    cgroup: str = "none"

    @property
    def parts(self) -> dict[str, str]:
        """The result of each part except the accelerators, by the name that operators see."""
        return {
            NO_TASKS: self.tasks or self.installation,
            "limits": self.limits,
            "sandbox": self.sandbox,
            "network": self.network,
            "images": self.images,
            "device_images": self.device_images,
            "python_builds": self.python_builds,
            "caches": self.caches,
            "rdma": self.rdma,
        }

    @property
    def problems(self) -> dict[str, str]:
        """The parts that an operator can repair, without mere consequences and own choices."""
        found = self.parts | {f"device {index}": text for index, text in self.devices.items()}
        if self.sandbox:
            del found["network"], found["images"], found["caches"]
        if self.has_infiniband and not self.has_rdma:  # The operator has not allowed it.
            del found["rdma"]
        if self.is_sandbox_off:
            del found["sandbox"]
        return {part: text for part, text in found.items() if text}


def restrict(sandbox: Sandbox, support: Support) -> None:
    """Make the agent's sandbox use only what works.

    Raises:
        IntertieError: CONFIG_INVALID if the operator requires a sandbox and there is none.
    """
    if support.sandbox and (setting := needs_sandbox(sandbox.settings)):
        message = f"{setting}, but there is no sandbox: {support.sandbox}."
        raise error(Reason.CONFIG_INVALID, message, remedy=_NO_SANDBOX_REMEDY)
    use_what_works(sandbox, support)


def use_what_works(sandbox: Sandbox, support: Support) -> None:
    """Switch off the parts of a sandbox that have failed."""
    sandbox.unavailable = support.sandbox
    sandbox.network = usable_network(sandbox.settings, support)
    sandbox.has_network_namespaces = support.has_network_namespaces
    sandbox.has_veth = not support.veth
    sandbox.has_image_users = not support.image_users
    sandbox.has_bucket_mounts = not support.bucket_mounts
    sandbox.has_shared_directories = not support.shared_directories
    sandbox.has_rdma = not support.rdma


def needs_sandbox(settings: SandboxSettings) -> str:
    """Return the setting that a node without a sandbox would violate, or ""."""
    if settings.mode == "required":
        return "sandbox.mode is `required`"
    if settings.is_restricted or settings.network == NO_NETWORK:
        return f"sandbox.network is `{settings.network}`"
    return ""


def usable_network(settings: SandboxSettings, support: Support) -> str:
    """Return the network of helpers, and of tasks that may use the internet."""
    if support.sandbox or settings.network == HOST_NETWORK:
        return HOST_NETWORK
    if support.network:
        return HOST_NETWORK if settings.network == "auto" else NO_NETWORK
    return FILTERED


def unenforced_limit(settings: SandboxSettings, support: Support) -> str:
    """Return why guests would escape a limit that the operator has set on the network, or ""."""
    network = usable_network(settings, support)
    if network == HOST_NETWORK and (settings.deny_egress or settings.max_bandwidth):
        name = "deny_egress" if settings.deny_egress else "max_bandwidth"
        why = support.sandbox or support.network
    elif network == FILTERED and settings.max_bandwidth and support.veth:
        name = "max_bandwidth"
        why = f"it needs veth: {support.veth}"
    else:
        return ""
    return f"the node takes no guests until sandbox.{name} is removed or can be enforced: {why}"


def describe_site_access(settings: SandboxSettings, support: Support) -> str:
    """Return whether tasks can reach the site's network, for the doctor."""
    if usable_network(settings, support) == HOST_NETWORK:
        access = "open: tasks have the host's network, unfiltered"
    elif settings.gang_host_network:
        access = "open to gangs: sandbox.gang_host_network gives them the host's network"
    else:
        access = "closed: private ranges, the node's subnets, port 25 and sandbox.deny_egress"
    return "; ".join(filter(None, (access, unenforced_limit(settings, support))))


def advertise(
    node: NodeCapability, sandbox: Sandbox, support: Support, *, has_wheels: bool, address: str = ""
) -> NodeCapability:
    """Remove what does not work from a capability, and add the sandbox's tags.

    See docs/reference/capability-tags.md.
    """
    settings, is_missing = sandbox.settings, bool(support.sandbox)
    network = NO_NETWORK if settings.network == NO_NETWORK and not is_missing else sandbox.network
    allows_host = network == HOST_NETWORK or settings.gang_host_network
    gang_network = HOST_NETWORK if allows_host else NO_NETWORK
    if network == FILTERED and sandbox.has_veth and (not address or _is_ipv4(address)):
        gang_network = FILTERED
    is_offline = sandbox.network == NO_NETWORK
    tags = {
        "task_network": "restricted" if network == FILTERED and settings.is_restricted else network,
        "gang_network": gang_network,
        "gang_directories": "own" if support.shared_directories else "shared",
        "images": "false" if support.images or is_offline else "true",
        "guests": "false" if is_missing and not settings.guests_without_sandbox else "true",
    }
    tags["build_layers"] = tags["images"]  # A layer is the overlay that each image runs in.
    problems = {**node.problems, **support.problems}
    if why := unenforced_limit(settings, support):
        tags["guests"] = "false"
        problems["guests"] = why
    if support.python_builds or (is_offline and not has_wheels):
        tags["python_builds"] = "false"
    if tags["images"] == "true" and not support.image_users:
        tags["image_users"] = "true"
    if network != NO_NETWORK and not support.bucket_mounts:
        tags["bucket_mounts"] = "true"
    if not support.conda_builds:
        tags["conda_builds"] = "true"
    if not support.has_network_namespaces:
        tags["network_namespaces"] = "false"
    if support.device_images:
        tags["device_images"] = "false"
    if support.has_infiniband:
        tags["infiniband"] = "true"
        fabric = node.location.fabric or "infiniband"
        node = changed(node, location=changed(node.location, fabric=fabric))
    if support.rdma or (gang_network == FILTERED and not allows_host):
        node = changed(node, location=changed(node.location, fabric=""))
    if NO_TASKS in support.problems:
        node = changed(node, cpu=0, memory=0, devices=())
    return changed(
        node,
        devices=tuple(device for device in node.devices if device.index not in support.devices),
        isolation=node.isolation if is_missing else "sandbox",
        sandbox_tags=tags,
        problems=problems,
    )


def _is_ipv4(address: str) -> bool:
    try:
        IPv4Address(address)
    except ValueError:
        return False
    return True
