"""Run the examples in examples/node without writing to the checkout."""

import shutil
from pathlib import Path

from tools.environment import ROOT, install_node_modules


def install_node_examples(directory: Path) -> Path:
    """Copy only the examples and `proto/` into `directory`, and return the examples' directory."""
    examples = directory / "examples" / "node"
    ignore = shutil.ignore_patterns("node_modules")
    shutil.copytree(ROOT / "examples" / "node", examples, ignore=ignore)
    shutil.copytree(ROOT / "proto", directory / "proto")
    (examples / "node_modules").symlink_to(install_node_modules())
    return examples
