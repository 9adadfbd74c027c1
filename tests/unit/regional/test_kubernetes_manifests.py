"""The Kubernetes provider's decisions. The contract tests run it against a real cluster."""

from dataclasses import replace
from typing import Any

import pytest

from regional.adapters.providers.factory import pilot_request
from regional.adapters.providers.kubernetes import job_manifest, pilot_job, pilots_per_node
from regional.domain.provider_observation import JobState
from regional.provider_config import KubernetesSection
from tests.support.providers import TOKEN, request

GPU_TAINT = {"key": "nvidia.com/gpu", "value": "present", "effect": "NoSchedule"}
ALLOCATABLE = {"cpu": "63500m", "memory": "1Ti", "ephemeral-storage": "2T", "nvidia.com/gpu": "8"}


def section(**changes: Any) -> KubernetesSection:
    required: dict[str, Any] = {"kind": "kubernetes", "image": "i", "cpu": 8, "memory": "64GiB"}
    required["environment"] = {"INTERTIE_AGENT_SANDBOX__MODE": "auto"}
    return KubernetesSection(**required | changes)


def test_unprivileged_pilots_need_the_operators_consent() -> None:
    assert section(environment={}, privileged=True).requires_sandbox
    with pytest.raises(ValueError, match=r"environment\.INTERTIE_AGENT_SANDBOX__MODE"):
        section(environment={})


def test_the_job_has_the_queue_the_devices_and_the_operators_fields_but_no_token() -> None:
    settings = section(
        queue="idle",
        device_resource="amd.com/gpu",
        pod={"runtimeClassName": "gpu", "volumes": [{"name": "data"}]},
        container={"securityContext": {"runAsUser": 1234}},
    )
    job = job_manifest(settings, "scope", replace(request(), devices=2))
    pod = job["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"] == "idle"
    assert container["resources"]["limits"]["amd.com/gpu"] == "2"
    assert [volume["name"] for volume in pod["volumes"]] == ["scratch", "data", "intertie-shm"]
    assert container["securityContext"].items() >= {("runAsUser", 1234), ("runAsNonRoot", True)}
    assert TOKEN not in str(job)


@pytest.mark.parametrize(
    ("changes", "taints", "expected"),
    [
        ({}, [], 7),
        ({"accelerators": "H100:4"}, [], 2),
        ({"accelerators": "H100:1", "device_resource": "amd.com/gpu"}, [], 0),
        ({}, [GPU_TAINT], 0),
        ({}, [GPU_TAINT | {"effect": "PreferNoSchedule"}], 7),
        ({"tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists"}]}, [GPU_TAINT], 7),
        ({"tolerations": [{"key": "nvidia.com/gpu", "value": "other"}]}, [GPU_TAINT], 0),
        ({"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}, [GPU_TAINT], 0),
    ],
)
def test_pilots_per_node(changes: dict[str, Any], taints: list[object], expected: int) -> None:
    node = {"spec": {"taints": taints}, "status": {"allocatable": ALLOCATABLE}}
    assert pilots_per_node(section(**changes), node) == expected


def test_shared_memory_can_hold_the_pods_memory_unless_the_operator_mounts_it() -> None:
    def pod(**changes: Any) -> Any:
        return job_manifest(section(**changes), "scope", request())["spec"]["template"]["spec"]

    assert pod()["volumes"][-1]["emptyDir"] == {
        "medium": "Memory",
        "sizeLimit": str(request().memory),
    }
    assert pod()["containers"][0]["volumeMounts"][-1]["mountPath"] == "/dev/shm"
    own = {"name": "own", "mountPath": "/dev/shm"}
    assert pod(container={"volumeMounts": [own]})["containers"][0]["volumeMounts"][1:] == [own]


def test_a_pending_pilot_says_why() -> None:
    job = {"metadata": {"name": "pilot-1"}, "spec": {"suspend": True}}
    assert "Kueue" in pilot_job(job, None).detail
    waiting = {"waiting": {"reason": "ErrImagePull", "message": "not found"}}
    pilot = pilot_job(job, {"status": {"containerStatuses": [{"state": waiting}]}})
    assert (pilot.state, pilot.detail) == (JobState.PENDING, "ErrImagePull: not found")


def test_the_pod_has_the_node_selector_and_ends_after_the_wall_time() -> None:
    settings = section(node_selector={"pool": "spare"}, wall_time="90m")
    job = job_manifest(settings, "scope", pilot_request(settings, "pilot-1", "eu:7172", TOKEN))
    pod = job["spec"]["template"]["spec"]
    assert (pod["nodeSelector"], pod["activeDeadlineSeconds"]) == ({"pool": "spare"}, 9_000)


def test_excluded_nodes_restrict_each_of_the_operators_alternatives() -> None:
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    terms = [{"matchExpressions": [{"key": key, "operator": "Exists"}]} for key in "ab"]
    settings = section(pod={"affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": terms}}}})
    job = job_manifest(settings, "scope", replace(request(), excluded_hosts=("n1",)))
    rule = {"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}]}
    affinity = job["spec"]["template"]["spec"]["affinity"]["nodeAffinity"]
    assert affinity[required]["nodeSelectorTerms"] == [term | rule for term in terms]
    assert "NotIn" not in str(job_manifest(settings, "scope", request()))
    assert pilot_job(job, {"spec": {"nodeName": "n2"}}).host == "n2"
