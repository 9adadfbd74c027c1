"""Decide which files and variables the script of `run.build` gets. No I/O."""

import hashlib
from collections.abc import Collection, Mapping, Sequence

from edge_agent.software.python import BUILD_VARIABLE
from intertie.errors import invalid
from intertie.model.builds import is_within, named_variables
from intertie.model.inputs import VARIABLE
from intertie.model.pool import Device
from intertie.model.spec import FileRef, RunSpec
from intertie.model.variables import expand_variables

_COMPILER_VARIABLES = ("MAX_JOBS", "FORCE_CUDA", "CUDAARCHS", "PYTORCH_ROCM_ARCH", "GPU_ARCHS")


def device_variables(devices: Collection[Device], *, has_nvcc: bool) -> dict[str, str]:
    """Return the variables that tell compilers about the devices, which a build cannot see."""
    capabilities = sorted({each.compute_capability for each in devices} - {0})
    amd = sorted({each.architecture for each in devices if each.vendor == "amd"})
    architectures = sorted({each.architecture or each.model for each in devices})
    variables = {
        "DEVICE_ARCHITECTURES": ";".join(architectures),
        "TORCH_CUDA_ARCH_LIST": ";".join(f"{each // 10}.{each % 10}" for each in capabilities),
        "CUDAARCHS": ";".join(map(str, capabilities)),
        # Many extensions silently leave out their kernels if they find no GPU.
        "FORCE_CUDA": "1" if capabilities and has_nvcc else "",
        "PYTORCH_ROCM_ARCH": ";".join(amd),
        "GPU_ARCHS": ";".join(amd),
    }
    return {name: value for name, value in variables.items() if value}


def task_variables(
    run: RunSpec, script: str, secrets: Mapping[str, str], base: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that the script names, and those for compilers and package indexes.

    Args:
        run: The run's section, whose `env` includes the parameters of a sweep's member.
        script: The script of its build.
        secrets: The values that the node has for the run.
        base: The build's other variables, which a value can refer to.

    Raises:
        CallerError: A named secret is missing, as it can be in a preparation.
    """
    names = named_variables(run, script)
    if missing := names.intersection(run.secrets) - secrets.keys():
        raise invalid("run.build", f"the node has not received the secret {min(missing)}")
    for name in _automatic_variables(run) - withheld_variables(run, script):
        names |= named_variables(run, f"${name}")
    named_secrets = {name: secrets[name] for name in run.secrets if name in names}
    templates = {name: value for name, value in run.env.items() if name in names}
    return expand_variables(templates, {**base, **named_secrets}) | named_secrets


def withheld_variables(run: RunSpec, script: str) -> set[str]:
    """Return the variables for compilers and indexes with a secret that the script doesn't name."""
    unnamed = set(run.secrets) - named_variables(run, script)
    automatic = _automatic_variables(run)
    return {name for name in automatic if unnamed & named_variables(run, f"${name}")}


def _automatic_variables(run: RunSpec) -> set[str]:
    names = (*run.env, *run.secrets)
    return {name for name in names if BUILD_VARIABLE.fullmatch(name) or name in _COMPILER_VARIABLES}


def named_files(run: RunSpec, roots: Sequence[str], upload: Sequence[FileRef]) -> list[FileRef]:
    """Return the entries of the upload that `run.build.files` names. Raises CallerError."""
    # The region adds each input that is a single uploaded file to the upload.
    inputs = {path for name, path in run.env.items() if name.startswith(VARIABLE)}
    files = [each for each in upload if is_within(each.path, roots) and each.path not in inputs]
    for root in roots:
        if not any(is_within(each.path, [root]) for each in files):
            remedy = "Add it to run.workdir or run.files."
            raise invalid("run.build.files", f"{root[:200]!r} was not uploaded", remedy=remedy)
    return files


def digest_of_files(files: Sequence[FileRef]) -> str:
    """Return a digest of names, contents and modes. A new checkout changes only the times."""
    entries = sorted((each.path, each.sha256, each.mode, each.symlink) for each in files)
    return hashlib.sha256(ascii(entries).encode()).hexdigest()
