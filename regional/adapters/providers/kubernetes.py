"""Runs pilots as Kubernetes Jobs (docs/operate/kubernetes.md).

Each pilot is one Job with one pod that is never replaced. Its token is in a Secret that the Job
owns, so Kubernetes deletes both together. The region needs these permissions in the namespace:

    jobs      create, list, delete
    pods      list, and create for dry runs, which check the priority class and the pod security
    secrets   create

If it may also list nodes, it advertises only the pilots that fit on them.
"""

import copy
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any, cast

import httpx2
from lightkube import ApiError, AsyncClient, ConfigError, KubeConfig
from lightkube.resources.batch_v1 import Job
from lightkube.resources.core_v1 import Node, Pod, Secret
from lightkube.types import CascadeType
from lightkube.utils.quantity import parse_quantity

from regional.adapters.providers.base import PilotRequest, ProviderError
from regional.domain.provider_observation import JobState, PilotCapacity, PilotJob
from regional.provider_config import KubernetesSection
from serverlib.model.pilots import MODEL_CACHE, TOKEN_VARIABLE

SCOPE_LABEL = "intertie.io/provider"
PILOT_LABEL = "intertie.io/pilot"
QUEUE_LABEL = "kueue.x-k8s.io/queue-name"
_KEEP_FINISHED_S = 3600
_LOG_BYTES = 256 << 20
_SHM = "/dev/shm"  # noqa: S108 - a mount point
_UNPRIVILEGED = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""Meets the `restricted` Pod Security Standard."""
_KEEP_ALLOCATION = ("env", "NVIDIA_VISIBLE_DEVICES=$(NVIDIA_VISIBLE_DEVICES)")
"""A privileged pod sees all GPUs, and only this variable of the device plug-in names its own.

NVIDIA's runtime overwrites it with `void` since version 1.18, but the kubelet expands the command
before that.
"""

Manifest = dict[str, Any]


class KubernetesProvider:
    """Implements `Provider` for one namespace."""

    def __init__(self, section: KubernetesSection, scope: str) -> None:
        self._section = section
        self._scope = scope
        self._client: AsyncClient | None = None

    async def check(self, request: PilotRequest) -> None:
        """Send every kind of request as a dry run, and look for a node that fits."""
        job = job_manifest(self._section, self._scope, request)
        async with self._api() as client:
            await _create(client, Job, job, dry_run=True)
            await _create(client, Secret, _secret(request, []), dry_run=True)
            await _check_pod(client, job)
            await _delete_job(client, request.name, dry_run=True)
        await self.list()
        if self._section.max_pilots and not (await self.capacity()).total:
            raise ProviderError(
                "No node fits a pilot. Compare cpu, memory, disk, accelerators, node_selector and "
                "tolerations with the output of `kubectl describe nodes`."
            )

    async def capacity(self) -> PilotCapacity:
        """Count the pilots that fit on the nodes. `free` ignores the pods of others."""
        section = self._section
        hosts = {}
        async with self._api() as client:
            try:
                nodes = client.list(Node, labels=dict(section.node_selector) or None)
                for node in [each.to_dict() async for each in nodes]:
                    hosts[node["metadata"]["name"]] = pilots_per_node(section, node)
                total = sum(hosts.values())
            except ApiError as exc:
                if exc.status.code != HTTPStatus.FORBIDDEN:
                    raise
                total = section.max_pilots
        states = [job.state for job in await self.list()]
        free = 0 if JobState.PENDING in states else total - states.count(JobState.RUNNING)
        return PilotCapacity(total=total, free=max(0, free), hosts=hosts)

    async def submit(self, request: PilotRequest) -> None:
        """Create the Job and then its Secret. In this order, a crash leaves no Secret behind."""
        manifest = job_manifest(self._section, self._scope, request)
        async with self._api() as client:
            job = await _create(client, Job, manifest)
            owner = {"apiVersion": "batch/v1", "kind": "Job", "name": request.name}
            owner["uid"] = job["metadata"]["uid"]
            await _create(client, Secret, _secret(request, [owner]))

    async def list(self) -> Sequence[PilotJob]:
        """Return the scope's Jobs, with the state of their pods."""
        async with self._api() as client:
            jobs = [j.to_dict() async for j in client.list(Job, labels={SCOPE_LABEL: self._scope})]
            pods = [p.to_dict() async for p in client.list(Pod, labels={SCOPE_LABEL: self._scope})]
        pod_of = {pod["metadata"]["labels"].get(PILOT_LABEL): pod for pod in pods}
        return [pilot_job(job, pod_of.get(job["metadata"]["name"])) for job in jobs]

    async def cancel(self, name: str) -> None:
        """Delete the Job. Kubernetes then stops its pod within the grace period."""
        async with self._api() as client:
            jobs = client.list(Job, labels={SCOPE_LABEL: self._scope, PILOT_LABEL: name})
            if [job async for job in jobs]:
                await _delete_job(client, name)

    async def close(self) -> None:
        """Close the connection."""
        client, self._client = self._client, None
        if client is not None:
            await client.close()

    @asynccontextmanager
    async def _api(self) -> AsyncIterator[AsyncClient]:
        """Yield a client. After an error, the next one reads the credentials again."""
        section = self._section
        try:
            if self._client is None:
                path = section.kubeconfig
                config = KubeConfig.from_file(path) if path else KubeConfig.from_env()
                self._client = AsyncClient(config, namespace=section.namespace or None)
            yield self._client
        except ApiError as exc:
            await self.close()
            raise ProviderError(f"Kubernetes refused a request: {exc}") from exc
        except (httpx2.HTTPError, ConfigError, OSError) as exc:
            await self.close()
            raise ProviderError(f"The Kubernetes API is unavailable: {exc!r}") from exc


async def _create(
    client: AsyncClient,
    kind: type[Job | Pod | Secret],
    manifest: Manifest,
    *,
    dry_run: bool = False,
) -> Manifest:
    resource = cast("Job", kind.from_dict(manifest))  # lightkube declares only the base class
    return (await client.create(resource, dry_run=dry_run)).to_dict()


async def _check_pod(client: AsyncClient, job: Manifest) -> None:
    """Create the Job's pod as a dry run. The API server accepts Jobs whose pods it refuses."""
    pod = _merge(job["spec"]["template"], {"metadata": {"name": job["metadata"]["name"]}})
    try:
        await _create(client, Pod, pod, dry_run=True)
    except ApiError as exc:
        if "exceeded quota" not in str(exc):  # A quota only makes pilots wait.
            raise


async def _delete_job(client: AsyncClient, name: str, *, dry_run: bool = False) -> None:
    try:
        await client.delete(Job, name, cascade=CascadeType.BACKGROUND, dry_run=dry_run)
    except ApiError as exc:
        if exc.status.code != HTTPStatus.NOT_FOUND:
            raise


def job_manifest(section: KubernetesSection, scope: str, request: PilotRequest) -> Manifest:
    """Return the batch/v1 Job of a pilot."""
    labels = {SCOPE_LABEL: scope, PILOT_LABEL: request.name}
    pod = {
        "restartPolicy": "Never",
        # This includes the pull of the image, which the pilot cannot count. It leaves by itself.
        "activeDeadlineSeconds": -(-(request.wall_time_ms + section.pending_timeout) // 1000),
        "terminationGracePeriodSeconds": -(-request.grace_ms // 1000),
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "priorityClassName": section.priority_class,
        "nodeSelector": section.node_selector,
        "tolerations": list(section.tolerations),
        "volumes": [{"name": "scratch", "emptyDir": {}}],
        "containers": [_merge(_container(section, request), section.container)],
    }
    pod = _with_shared_memory(_merge(pod, section.pod), request.memory)
    pod = _avoiding(pod, request.excluded_hosts)
    queue = {QUEUE_LABEL: section.queue} if section.queue else {}
    return {
        "metadata": {"name": request.name, "labels": labels | queue},
        "spec": {
            "backoffLimit": 0,
            "ttlSecondsAfterFinished": _KEEP_FINISHED_S,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


def _with_shared_memory(pod: Manifest, size: int) -> Manifest:
    """Replace the 64 MiB of /dev/shm, too few for data loaders and NCCL, unless the operator has.

    What the tasks write there counts as the pod's memory.
    """
    agent, *others = pod["containers"]
    if any(mount.get("mountPath") == _SHM for mount in agent["volumeMounts"]):
        return pod
    name = "intertie-shm"
    agent = _merge(agent, {"volumeMounts": [{"name": name, "mountPath": _SHM}]})
    volume = {"name": name, "emptyDir": {"medium": "Memory", "sizeLimit": str(size)}}
    return _merge(pod, {"volumes": [volume]}) | {"containers": [agent, *others]}


def _avoiding(pod: Manifest, hosts: Sequence[str]) -> Manifest:
    """Keep a pod off some nodes. The operator's terms are alternatives, so each gets the rule."""
    if not hosts:
        return pod
    pod = copy.deepcopy(pod)
    affinity = pod.setdefault("affinity", {}).setdefault("nodeAffinity", {})
    required = affinity.setdefault("requiredDuringSchedulingIgnoredDuringExecution", {})
    # A field selector takes only one value.
    rules = [{"key": "metadata.name", "operator": "NotIn", "values": [host]} for host in hosts]
    for term in required.setdefault("nodeSelectorTerms", [{}]):
        term.setdefault("matchFields", []).extend(rules)
    return pod


def _container(section: KubernetesSection, request: PilotRequest) -> Manifest:
    resources = {
        "cpu": f"{request.cpu}m",
        "memory": str(request.memory),
        "ephemeral-storage": str(_storage_bytes(request.disk)),
    } | ({section.device_resource: str(request.devices)} if request.devices else {})
    limits = resources | {"ephemeral-storage": str(_storage_bytes(request.disk) + MODEL_CACHE)}
    variables = [{"name": k, "value": _literal(v)} for k, v in request.environment.items()]
    address = {
        "name": "INTERTIE_AGENT_ADDRESS",
        "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}},
    }
    token = {"secretKeyRef": {"name": request.name, "key": "token"}}
    privileged = {"privileged": True, "runAsUser": 0, "runAsGroup": 0}
    prefix = _KEEP_ALLOCATION if section.privileged and request.devices else ()
    return {
        "name": "agent",
        "image": section.image,
        "command": [*prefix, *map(_literal, request.command)],
        "env": [address, *variables, {"name": TOKEN_VARIABLE, "valueFrom": token}],
        "resources": {"requests": resources, "limits": limits},
        "securityContext": privileged if section.privileged else _UNPRIVILEGED,
        "volumeMounts": [{"name": "scratch", "mountPath": "/tmp"}],  # noqa: S108 - the pod's own
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }


def _storage_bytes(disk: int) -> int:
    """Return the pod's request: the tasks' disk, the agent's caches, and the container's log."""
    return disk + disk // 2 + _LOG_BYTES


def _literal(text: str) -> str:
    """Escape text in which Kubernetes would expand `$(NAME)`."""
    return text.replace("$", "$$")


def _secret(request: PilotRequest, owners: Sequence[Manifest]) -> Manifest:
    metadata = {"name": request.name, "ownerReferences": owners}
    return {"metadata": metadata, "stringData": {"token": request.token}}


def _merge(base: Manifest, extra: Mapping[str, Any]) -> Manifest:
    """Merge mappings recursively and concatenate lists. Other values of `extra` win."""
    merged = dict(base)
    for key, value in extra.items():
        if isinstance(value, Mapping) and isinstance(base.get(key), dict):
            merged[key] = _merge(base[key], value)
        elif isinstance(value, list) and isinstance(base.get(key), list):
            merged[key] = [*base[key], *value]
        else:
            merged[key] = value
    return merged


def pilot_job(job: Manifest, pod: Manifest | None) -> PilotJob:
    """Return the state of a pilot from its Job and its pod."""
    name, status = job["metadata"]["name"], (pod or {}).get("status", {})
    container = (status.get("containerStatuses") or [{}])[0].get("state", {})
    conditions = job.get("status", {}).get("conditions", [])
    ends = [c for c in conditions if c["status"] == "True" and c["type"] != "Suspended"]
    if ended := container.get("terminated"):
        state, detail = JobState.ENDED, f"exit code {ended['exitCode']}, {_describe(ended)}"
    elif status.get("phase") == "Failed":
        state, detail = JobState.ENDED, _describe(status)
    elif ends:
        state, detail = JobState.ENDED, "its pod was deleted, evicted or preempted"
    elif "running" in container:
        state, detail = JobState.RUNNING, ""
    elif pod is not None:
        failing = [c for c in status.get("conditions", []) if c["status"] == "False"]
        reason = container.get("waiting") or (failing[0] if failing else {})
        state, detail = JobState.PENDING, _describe(reason)
    elif job["spec"].get("suspend"):
        state, detail = JobState.PENDING, "waiting for admission by Kueue"
    else:
        state, detail = JobState.PENDING, f"it has no pod yet; see `kubectl describe job {name}`"
    host = (pod or {}).get("spec", {}).get("nodeName", "")
    return PilotJob(name=name, state=state, job_id=name, detail=detail, host=host)


def _describe(status: Mapping[str, Any]) -> str:
    return ": ".join(filter(None, (status.get("reason"), status.get("message", "").strip())))


def pilots_per_node(section: KubernetesSection, node: Manifest) -> int:
    """Return how many pilots fit on an empty node, or 0 if they may not be scheduled on it."""
    for taint in node.get("spec", {}).get("taints", []):
        is_tolerated = any(_tolerates(toleration, taint) for toleration in section.tolerations)
        if taint["effect"] != "PreferNoSchedule" and not is_tolerated:
            return 0
    needs = {
        "cpu": section.cpu,
        "memory": section.memory,
        "ephemeral-storage": _storage_bytes(section.disk),
        section.device_resource: section.devices,
    }
    offered = node.get("status", {}).get("allocatable", {})
    return min(int((parse_quantity(offered.get(k)) or 0) // n) for k, n in needs.items() if n)


def _tolerates(toleration: Mapping[str, Any], taint: Mapping[str, str]) -> bool:
    matches = all(toleration.get(key) in (None, "", taint[key]) for key in ("key", "effect"))
    same_value = toleration.get("value", "") == taint.get("value", "")
    return matches and (toleration.get("operator") == "Exists" or same_value)
