"""The `[providers.NAME]` tables of a region's configuration (docs/operate/existing-clusters.md)."""

import hashlib
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from intertie.model.features import declared_features
from intertie.model.names import PROJECT
from intertie.model.pool import NodeCapability
from intertie.model.requires import requirement_error
from regional.domain.settings import ProviderPolicy
from serverlib.config import Bytes, Millis, Section, millis
from serverlib.model.pilots import PILOT_ARGUMENTS
from serverlib.rules.capability.simulated import nominal_devices

_SANDBOX = "INTERTIE_AGENT_SANDBOX__"
_SANDBOX_MODE = f"{_SANDBOX}MODE"


def _accelerators(text: str) -> str:
    nominal_devices(text)
    return text


def _tags(tags: dict[str, str]) -> dict[str, str]:
    for name, value in tags.items():
        if problem := requirement_error(f"{name}=={value}"):
            raise ValueError(problem)
    return tags


class ProviderSection(Section):
    """The settings that all kinds of providers have. Sizes are those of one pilot."""

    cpu: int = Field(ge=1, le=4_096, description="Cores of one pilot.")
    memory: Bytes = Field(ge=64 << 20, description="Memory of one pilot.")
    disk: Bytes = Field(
        default=10 << 30, gt=0, description="Scratch space for the tasks of one pilot."
    )
    accelerators: Annotated[str, AfterValidator(_accelerators)] = Field(
        default="",
        description="Devices of one pilot, such as `H100:8`, or `RTX4090:2@24GiB` with the memory.",
    )
    architecture: str = Field(default="x86_64", description="CPU architecture of the nodes.")
    software: dict[str, str] = Field(
        default_factory=dict,
        description='Versions to advertise until a pilot has joined, such as {cuda = "12.4"}.',
    )
    tags: Annotated[dict[str, str], AfterValidator(_tags)] = Field(
        default_factory=dict,
        description='Tags to advertise until a pilot has joined, such as {images = "true"}.',
    )
    max_pilots: int = Field(default=4, ge=0, le=2_000, description="Maximum number of pilots.")
    project: str = Field(
        default="",
        pattern=f"^({PROJECT.pattern})?$",
        description="The only project that these pilots and their tokens serve. Default: any.",
    )
    wall_time: Millis = Field(
        default=millis("4h"), ge=millis("1m"), description="How long one pilot may run."
    )
    grace: Millis = Field(
        default=millis("30s"),
        ge=millis("1s"),
        description="Time that the cluster allows between SIGTERM and SIGKILL.",
    )
    idle_timeout: Millis = Field(
        default=millis("5m"), ge=0, description="Time after which an unneeded pilot is released."
    )
    scale_ahead: bool = Field(
        default=False, description="Keep pilots ready for the forecast demand, even if they idle."
    )
    pending_timeout: Millis = Field(
        default=millis("1h"),
        gt=0,
        description="Time after which other providers are tried too. A queued pilot keeps its "
        "place, but one that has a node and does not start is cancelled.",
    )
    start_timeout: Millis = Field(
        default=millis("5m"),
        gt=0,
        description="Time after which a running pilot that has not connected is cancelled.",
    )
    poll_interval: Millis = Field(
        default=millis("10s"), ge=100, description="Interval between queries of the cluster."
    )
    agent: tuple[str, ...] = Field(
        default=(),
        description=(
            "The command that starts a pilot on a node, such as "
            '["intertie", "server", "agent", "serve", "--pilot"]. '
            "Default: the region's own installation, at the same path."
        ),
    )
    scratch: str = Field(default="", description="A node's directory for pilots. Default: TMPDIR.")
    environment: dict[Annotated[str, Field(pattern=r"^[A-Za-z_]\w*$")], str] = Field(
        default_factory=dict,
        description="Environment of the agent. `INTERTIE_AGENT_*` variables configure it.",
    )

    @property
    def requires_sandbox(self) -> bool:
        """Whether a pilot without a sandbox exits. Only the operator can choose otherwise."""
        return self.environment.get(_SANDBOX_MODE, "required") == "required"

    @property
    def devices(self) -> int:
        """The number of accelerators of one pilot."""
        return len(nominal_devices(self.accelerators))

    def as_policy(self, name: str) -> ProviderPolicy:
        """Convert to the domain's settings."""
        capability = NodeCapability(
            cpu=self.cpu * 1000,
            memory=self.memory,
            disk=self.disk,
            architecture=self.architecture,
            devices=nominal_devices(self.accelerators),
            software=self.software,
            features=declared_features(),
            # Until a pilot has reported otherwise.
            sandbox_tags={"build_layers": "true"},
        )
        return ProviderPolicy(
            name=name,
            capability=capability,
            tags={"images": "false", **self._gang_tags(), **self.tags},
            max_pilots=self.max_pilots,
            wall_time_ms=self.wall_time,
            grace_ms=self.grace,
            idle_timeout_ms=self.idle_timeout,
            pending_timeout_ms=self.pending_timeout,
            start_timeout_ms=self.start_timeout,
            project=self.project,
            settings_digest=hashlib.sha256(self.model_dump_json().encode()).hexdigest(),
            scale_ahead=self.scale_ahead,
        )

    def _gang_tags(self) -> dict[str, str]:
        """Keep the region from starting pilots for a gang that they would refuse."""
        env = {name: value.lower() for name, value in self.environment.items()}
        may_run_gangs = (
            not self.requires_sandbox
            or env.get(f"{_SANDBOX}NETWORK") in ("host", "auto")
            or "true" in (env.get(f"{_SANDBOX}GANG_HOST_NETWORK"), env.get(f"{_SANDBOX}VETH"))
        )
        return {} if may_run_gangs else {"gang_network": "none"}

    @model_validator(mode="after")
    def _check_grace(self) -> Self:
        if 2 * self.grace > self.wall_time:
            raise ValueError("wall_time must be at least twice as long as grace")
        return self


class SlurmSection(ProviderSection):
    """Pilots are batch jobs of the user that runs the region."""

    kind: Literal["slurm"] = Field(description="`slurm`.")
    partition: str = Field(pattern=r"^[^\s,]+$", description="The partition for pilots.")
    account: str = Field(default="", description="The account to charge. Default: the user's.")
    qos: str = Field(default="", description="The quality of service. Default: the account's.")
    gres: str = Field(
        default="", description="Generic resources. Default: `gpu:N` for N `accelerators`."
    )
    sbatch_options: tuple[str, ...] = Field(
        default=(), description="More options for sbatch, such as `--constraint=ib`."
    )
    wrapper: tuple[str, ...] = Field(
        default=(), description='Precedes each Slurm command, such as ["sudo", "-u", "pilots"].'
    )
    setup: str = Field(
        default="", description="Shell commands that run before the agent, such as `module load`."
    )
    log_dir: Path = Field(
        description="Directory for the output of pilots, which the region and the nodes share."
    )

    def isolation_warning(self) -> str:
        """Return what a task could attack if its pilot has no sandbox, or an empty string."""
        if self.requires_sandbox or (self.wrapper and self.project):
            return ""
        target = "other projects' pilots" if self.wrapper else "the region's files and CA key"
        return (
            f"without a sandbox, a task can use the pilots' Slurm account to read {target}. Set "
            f'environment.{_SANDBOX_MODE} = "required", or set both wrapper and project '
            "(docs/operate/existing-clusters.md)."
        )


class CommandSection(ProviderSection):
    """A program of the operator starts and stops pilots, for example as virtual machines."""

    kind: Literal["command"] = Field(description="`command`.")
    command: tuple[str, ...] = Field(
        min_length=1,
        description="The program. It gets `check`, `capacity`, `submit`, `list` or `cancel`.",
    )


class KubernetesSection(ProviderSection):
    """Pilots are Jobs in one namespace of a Kubernetes cluster."""

    kind: Literal["kubernetes"] = Field(description="`kubernetes`.")
    image: str = Field(min_length=1, description="An image built from Intertie's Containerfile.")
    agent: tuple[str, ...] = Field(
        default=("catatonit", "--", "python", *PILOT_ARGUMENTS),
        min_length=1,
        description="The command that starts a pilot in the image.",
    )
    kubeconfig: Path | None = Field(
        default=None,
        description="Default: the pod's service account, KUBECONFIG or ~/.kube/config.",
    )
    namespace: str = Field(default="", description="Default: that of the credentials.")
    priority_class: str = Field(
        default="", description="A PriorityClass below that of your own pods, which then preempt."
    )
    queue: str = Field(default="", description="The LocalQueue, if Kueue admits your Jobs.")
    node_selector: dict[str, str] = Field(
        default_factory=dict, description="Labels of the nodes that may run pilots."
    )
    tolerations: tuple[dict[str, str | int], ...] = Field(
        default=(), description="Tolerations, as in a pod's spec."
    )
    device_resource: str = Field(
        default="nvidia.com/gpu", description="The extended resource for `accelerators`."
    )
    privileged: bool = Field(
        default=False,
        description="Run pilots as root in privileged pods, so that they can nest the sandbox.",
    )
    pod: dict[str, Any] = Field(
        default_factory=dict, description="More fields of the pod's spec, such as `volumes`."
    )
    container: dict[str, Any] = Field(
        default_factory=dict, description="More fields of the container, such as `volumeMounts`."
    )

    @model_validator(mode="after")
    def _check_consent(self) -> Self:
        # A runtime class or a user namespace may allow a sandbox, so `required` is a valid choice.
        if not self.privileged and _SANDBOX_MODE not in self.environment:
            raise ValueError(
                "an unprivileged pod has no sandbox, so its tasks get the pod's network, "
                f'unfiltered. To allow that, set environment.{_SANDBOX_MODE} = "auto". '
                "Otherwise set privileged = true (docs/operate/kubernetes.md)"
            )
        return self


AnyProviderSection = Annotated[
    SlurmSection | KubernetesSection | CommandSection, Field(discriminator="kind")
]
ProviderName = Annotated[str, Field(pattern=r"^[a-z][a-z0-9-]{0,19}$")]
