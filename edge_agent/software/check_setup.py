"""Stop a run whose `run.setup` has installed packages that cannot use its devices.

This script runs in the run's sandbox with the task's Python, so it uses only the standard library.
Without arguments, it prints the installed packages. After the setup, its arguments are the JSON
object of `driver_check.with_setup_check`, and that earlier output.
"""

import json
import os
import re
import sys
from pathlib import Path


def main() -> None:
    """Exit with status 1 and a message if a new package does not fit the node's driver."""
    packages = sorted(path.stem for entry in sys.path for path in Path(entry).glob("*.dist-info"))
    if len(sys.argv) == 1:
        sys.stdout.write(" ".join(packages))
        return
    node = json.loads(sys.argv[1])
    added = sorted(set(packages) - set(sys.argv[2].split()))
    software = packages + [f"{name}={value}" for name, value in os.environ.items()]
    if node["runtime"] == "rocm":  # A new CUDA build replaces the image's ROCm build.
        software = added
    own = [pattern for runtime, pattern in node["markers"] if runtime == node["runtime"]]
    has_own = any(re.match(pattern, text) for pattern in own for text in software)
    # CUDA comes last, because the plug-ins of other vendors depend on a CUDA build of PyTorch.
    for runtime, pattern in reversed(node["markers"]):
        for match in filter(None, map(re.compile(pattern).match, added)):
            major = int(match[1]) if match.groups() else 0
            is_too_new = runtime == node["runtime"] and 0 < node["max_major"] < major
            if is_too_new or not has_own:
                needed = f"{runtime}{major or ''}"
                sys.exit(
                    f"run.setup: {match.string} needs {needed}, but {node['description']}. Use "
                    f"run.python, or set resources.accelerators.runtime to {needed} "
                    "(`any` skips this check)."
                )


if __name__ == "__main__":
    main()
