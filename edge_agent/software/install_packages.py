"""Install packages into a new virtual environment. This script runs inside the build's sandbox.

It runs with the environment's own Python, so it uses only the standard library of Python 3.8. Its
argument is a JSON object with `commands` (argument lists), `inherit` and `source_dirs`.

With `inherit`, the packages of the image's Python stay importable and count as installed. uv does
not look at them by itself, and would download PyTorch again on top of a PyTorch image.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import sysconfig
from importlib import metadata
from pathlib import Path

_QUERY = "import json, sys; print(json.dumps([sys.version_info[:2], sys.path]))"
_PLACEHOLDER = "INTERTIE_PLACEHOLDER"
_SCRIPT = """#!{python}
import sys
from importlib.metadata import EntryPoint
if __name__ == "__main__":
    sys.exit(EntryPoint({name!r}, {value!r}, "console_scripts").load()())
"""


def _image_directories() -> list[str]:
    """Return the package directories of the image's Python, if it has this Python's version."""
    python = shutil.which("python3") or shutil.which("python")
    if python is None:
        return []
    version, path = json.loads(subprocess.check_output([python, "-c", _QUERY]).splitlines()[-1])
    if tuple(version) != sys.version_info[:2]:
        return []
    return [each for each in path if each.endswith(("site-packages", "dist-packages"))]


def _inherit(directories: list[str], site: Path) -> None:
    """Give each package of the image a placeholder that uv sees, and commands that run here."""
    seen = set()
    for package in metadata.distributions(path=directories):
        text = package.read_text("METADATA") or package.read_text("PKG-INFO")
        name = re.sub(r"[-_.]+", "_", package.metadata["Name"]).lower() if text else ""
        if not text or name in seen or not re.match(r"\d[\w.!+]*$", package.version):
            continue
        seen.add(name)
        info = site / f"{name}-{package.version}.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(text, encoding="utf-8")
        (info / _PLACEHOLDER).touch()
        record = (f"{info.name}/{each},,\n" for each in ("METADATA", _PLACEHOLDER, "RECORD"))
        (info / "RECORD").write_text("".join(record), encoding="utf-8")
        # The image's own `torchrun` would start the image's Python, without the new packages.
        for point in package.entry_points:
            script = Path(sys.executable).with_name(Path(point.name).name)
            if point.group == "console_scripts" and not script.exists():
                source = _SCRIPT.format(python=sys.executable, name=point.name, value=point.value)
                script.write_text(source, encoding="utf-8")
                script.chmod(0o755)


def main() -> int:
    """Run the commands and return the exit code of the first that fails."""
    plan = json.loads(sys.argv[1])
    site = Path(sysconfig.get_paths()["purelib"])
    inherited = _image_directories() if plan["inherit"] else []
    _inherit(inherited, site)
    for command in plan["commands"]:
        if code := subprocess.call(command):
            return code
    for marker in list(site.glob(f"*.dist-info/{_PLACEHOLDER}")):
        shutil.rmtree(marker.parent)
    lines = plan["source_dirs"] + [f"import site; site.addsitedir({each!r})" for each in inherited]
    (site / "intertie.pth").write_text("\n".join(lines), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
