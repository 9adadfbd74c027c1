"""Warn at submission about a command that repeats the entrypoint of its image."""

import logging

from intertie.model.entrypoints import entrypoint_warning
from intertie.model.spec import TaskSpec
from intertie.model.variants import variant_specs

_ENTRYPOINTS = {"vllm/vllm-openai": ("vllm", "serve"), "ollama/ollama": ("ollama",)}
"""The client contacts no registry. For other images, the node warns in the task's log."""

_log = logging.getLogger("intertie.entrypoints")


def log_entrypoint_warnings(spec: TaskSpec) -> None:
    """Log the result of `entrypoint_warnings`."""
    for warning in entrypoint_warnings(spec):
        _log.warning("%s", warning)


def entrypoint_warnings(spec: TaskSpec) -> tuple[str, ...]:
    """Return a warning for each command that names a program where arguments are expected."""
    warnings = []
    for each in variant_specs(spec):
        run = each.run
        known = next((words for name, words in _ENTRYPOINTS.items() if name in run.image), ())
        if not run.shell and (text := entrypoint_warning(run.entrypoint or known, run.command)):
            warnings.append(text)
    return tuple(dict.fromkeys(warnings))
