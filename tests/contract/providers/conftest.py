"""Runs the provider tests on each kind of cluster. Fixture `KIND_backend` gives the `Backend`."""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from regional.adapters.providers.base import Provider
from regional.adapters.providers.command import CommandProvider
from regional.adapters.providers.kubernetes import KubernetesProvider
from regional.adapters.providers.slurm import SlurmProvider
from regional.provider_config import CommandSection, KubernetesSection, SlurmSection
from tests.support.kubernetes.cluster import Kubernetes
from tests.support.kubernetes.image import PAUSE_IMAGE
from tests.support.providers import Backend, command_provider, new_scope
from tests.support.slurm import Slurm, running_slurm

KINDS = ["command", *(pytest.param(k, marks=pytest.mark.hosts) for k in ("slurm", "kubernetes"))]


@pytest.fixture(params=KINDS)
def backend(request: pytest.FixtureRequest) -> Backend:
    found: Backend = request.getfixturevalue(f"{request.param}_backend")
    return found


@pytest.fixture
def scope() -> str:
    return new_scope()


@pytest.fixture
async def provider(backend: Backend, scope: str) -> AsyncIterator[Provider]:
    opened = backend.open(scope)
    yield opened
    for job in await opened.list():
        await opened.cancel(job.name)
    await opened.close()


@pytest.fixture
def command_backend(tmp_path: Path) -> Backend:
    def opener(directory: Path, **changes: object) -> Callable[[str], Provider]:
        return partial(CommandProvider, CommandSection(**command_provider(directory, **changes)))

    return Backend(
        open=opener(tmp_path),
        open_misconfigured=opener(tmp_path / "missing"),
        open_unreachable=opener(tmp_path, command=["sh", "-c", "echo no answer >&2; exit 1"]),
    )


@pytest.fixture(scope="session")
def slurm() -> Iterator[Slurm]:
    with running_slurm() as cluster:
        yield cluster


@pytest.fixture
def slurm_backend(slurm: Slurm) -> Backend:
    def opener(**changes: object) -> Callable[[str], Provider]:
        return partial(SlurmProvider, SlurmSection(**slurm.provider(**changes)))

    closed_port = slurm.root / "unreachable.conf"
    closed_port.write_text(f"Include {slurm.root}/slurm.conf\nSlurmctldPort=1\nMessageTimeout=1\n")
    return Backend(
        open=opener(),
        open_misconfigured=opener(partition="missing"),
        open_unreachable=opener(wrapper=["env", f"SLURM_CONF={closed_port}"]),
    )


@pytest.fixture(scope="session")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    with Kubernetes(tmp_path_factory.mktemp("kubernetes")) as cluster:
        yield cluster


@pytest.fixture
def kubernetes_backend(kubernetes: Kubernetes, tmp_path: Path) -> Backend:
    def opener(**changes: Any) -> partial[KubernetesProvider]:
        changes.setdefault("kubeconfig", kubernetes.kubeconfig)
        changes["environment"] = {"INTERTIE_AGENT_SANDBOX__MODE": "auto"}
        size: dict[str, Any] = {"cpu": 1, "memory": "128MiB", "disk": "64MiB"}
        section = KubernetesSection(kind="kubernetes", image=PAUSE_IMAGE, **size, **changes)
        return partial(KubernetesProvider, section)

    closed_port = tmp_path / "kubeconfig"
    closed_port.write_text(kubernetes.kubeconfig.read_text().replace(":6443", ":1"))
    return Backend(
        open=opener(),
        open_misconfigured=opener(priority_class="missing"),
        open_unreachable=opener(kubeconfig=closed_port),
    )
