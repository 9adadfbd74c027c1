"""The examples and pages that name a public GPU image, and the entrypoints of those images."""

import re
from typing import Any

import yaml

from tests.support.tutorial import ROOT

ENTRYPOINTS: dict[str, list[str]] = {
    "pytorch/pytorch": [],
    "pytorch/pytorch:2.9.1-cuda12.8-cudnn9-devel": [],
    "vllm/vllm-openai": ["vllm", "serve"],
    "vllm/vllm-openai:v0.11.0": ["python3", "-m", "vllm.entrypoints.openai.api_server"],
}
"""From the projects' Dockerfiles. An example with another GPU image needs an entry.

That of v0.11.0 is from a Dockerfile of its time (FlashInfer 0.3.1), not from the tag itself.
PyTorch's `devel` image is assumed to have at most NVIDIA's, which only runs its arguments.
"""
_OTHER_IMAGES = ("debian:", "ghcr.io/acme/", "ghcr.io/team/", "python:", "redis:")
"""These are invented, or have no GPU software."""


def gpu_examples() -> dict[str, dict[str, Any]]:
    """Return the task files by where they are."""
    texts = {str(p.relative_to(ROOT)): p.read_text() for p in ROOT.glob("examples/*/*.yaml")}
    for page in (*ROOT.glob("docs/**/*.md"), *ROOT.glob("README*.md")):
        blocks = re.findall(r"```yaml\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
        texts |= {f"{page.relative_to(ROOT)}#{i}": block for i, block in enumerate(blocks)}
    found = {}
    for name, text in sorted(texts.items()):
        for i, file in enumerate(yaml.safe_load_all(text if "image:" in text else "")):
            run = file.get("run") if isinstance(file, dict) else None
            image = run.get("image", "") if isinstance(run, dict) else ""
            if image and not image.startswith(_OTHER_IMAGES):
                found[f"{name}:{i}"] = file
    return found
