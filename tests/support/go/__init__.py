"""Builds the Go programs in this directory, which check logs with golang.org/x/mod/sumdb.

The build is offline: every Go toolchain includes the source of that module.
`make test` installs Go.
"""

import os
import shutil
import subprocess
from pathlib import Path


def build_go(name: str, directory: Path) -> Path:
    """Build `<name>.go` in an empty directory, and return the path of the program."""
    go = shutil.which("go")
    assert go is not None, "Go is not installed: run make test"
    root = subprocess.run([go, "env", "GOROOT"], capture_output=True, text=True, check=True).stdout
    for module in ("golang.org/x/mod", "golang.org/x/crypto"):  # Only old versions need x/crypto.
        if (vendored := Path(root.strip(), "src/cmd/vendor", module)).is_dir():
            shutil.copytree(vendored, directory / "src" / module)
    offline = {
        "GO111MODULE": "off",
        "GOFLAGS": "",
        "GOTOOLCHAIN": "local",
        "GOPATH": str(directory),
        "GOCACHE": str(Path(__file__).parents[3] / ".tools" / "go-cache"),
        "CGO_ENABLED": "0",
    }
    source = Path(__file__).with_name(f"{name}.go")
    build = [go, "build", "-o", str(directory / name), str(source)]
    subprocess.run(build, cwd=directory, env=os.environ | offline, check=True, timeout=110)
    return directory / name
