"""The right form of task file fields that are misplaced, or named as in another system."""

from collections.abc import Collection

from intertie.model.spec import Resources, RunSpec, TaskSpec, Tolerance

_NAMES_BY_FORM = {
    "resources: {accelerators: 1}, or H100:1": "gpu gpus num_gpus gres nvidia.com/gpu",
    "resources: {cpu: 4}": "cpus cores",
    "resources: {memory: 16GiB}": "mem ram",
    "resources: {disk: 50GiB}": "disk_size storage",
    "gang: {nodes: 2}": "nodes num_nodes",
    "run: {command: [python, train.py]}": "cmd commands script args",
    "run: {env: {NAME: value}}": "envs environment",
    "run: {image: python:3.12}": "image_id container docker",
    "run: {python: requirements.txt}": "requirements pip packages dependencies conda",
    "run: {timeout: 8h}": "time time_limit walltime max_duration",
    "placement: {only: [REGION]}": "region cloud infra partition",
    "tolerance: {interruptible: true}": "spot use_spot preemptible",
    "tolerance: {max_attempts: 3}": "retries max_retries",
    "data: [{name: NAME, uri: URI}]": "file_mounts mounts volumes inputs datasets",
}
_SECTIONS = {"": TaskSpec, "run": RunSpec, "resources": Resources, "tolerance": Tolerance}


def field_hint(model: type, name: str) -> str:
    """Return what to write instead of an unknown field of `model`, or ""."""
    if model not in _SECTIONS.values():
        return ""
    for form, names in _NAMES_BY_FORM.items():
        if name in names.split():
            return f"write {form}"
    for section, other in _SECTIONS.items():
        if name in other.__struct_fields__:
            return f"move it below `{section}:`" if section else "move it to the top level"
    return ""


def foreign_format(names: Collection[str], *, has_script: bool) -> str:
    """Return advice if the top-level `names` are those of another system's file, or "".

    `has_script` means that `run` is a string.
    """
    if "apiVersion" in names:
        return "is a Kubernetes manifest; to convert it, see docs/tasks/from-kubernetes.md"
    if has_script:
        return (
            "has a script in `run`, as in SkyPilot; write run: {shell: true, command: SCRIPT}, "
            "and see docs/tasks/from-skypilot.md for the other fields"
        )
    return ""
