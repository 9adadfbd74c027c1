"""The commands that create and activate a conda environment, and their results. No I/O.

The build records the variables that micromamba sets, so a run starts without it. The activation
scripts of packages can read any variable, so they run again for each run and each `task exec`.
"""

import hashlib
import re
from collections.abc import Mapping

from edge_agent.domain.runtimes import ANY_MARKER
from edge_agent.software.build_plan import BUILD_HOME
from intertie.base.values import Value, changed, field
from intertie.errors import invalid
from intertie.model.pool import NodeCapability
from intertie.model.runtimes import CUDA
from intertie.model.site_network import CONDA, MIRROR_KINDS
from intertie.model.validate.run import RESERVED_ENV
from serverlib.rules.capability.runtimes import runtime_tags

ACTIVATE = r"""
env -0; printf '\0'
script=$("$0" shell activate --shell bash --prefix "$1") || exit
(eval "$(printf '%s\n' "$script" | grep -v '^[.] ')" >&2; env -0); printf '\0'
eval "$script" >&2
env -0; printf '\0'
ls "$CONDA_PREFIX"/etc/conda/activate.d/*.sh 2>/dev/null
cd "$CONDA_PREFIX/conda-meta" && echo *.json
"""
"""Takes micromamba and the prefix. Prints the variables before activation, before its scripts and
after them. Then it lists the scripts and the packages."""
RUN_SCRIPTS = """
intertie_activate() {
    for intertie_script in "$CONDA_PREFIX"/etc/conda/activate.d/*.sh; do . "$intertie_script"; done
}
intertie_activate </dev/null"""
"""In a function, so that a script cannot change the shell's arguments."""
ROOT_PREFIX = f"{BUILD_HOME}/mamba"
_MAX_VARIABLES_BYTES = 64 << 10
_SHELL_VARIABLES = ("_", "PWD", "OLDPWD", "PS1", "PATH")
_NOISE = re.compile(
    r"^.*(Security Warning|Retrying in).*\n?|\s*If you run into(?s:.*)", re.MULTILINE
)


class Activation(Value, frozen=True, kw_only=True):
    """What a conda environment has and sets. Its packages can forge all of it.

    Attributes:
        variables: The variables that activation has changed, except PATH.
        path: The directories that it has added to PATH.
        before_scripts: The variables and the path without its activation scripts, if it has any.
        packages: The conda packages that reveal a runtime.
        python_version: The major and minor version of its Python, if it has one.
    """

    variables: Mapping[str, str] = field(default_factory=dict)
    path: tuple[str, ...] = ()
    before_scripts: Activation | None = None
    packages: tuple[str, ...] = ()
    python_version: tuple[int, ...] = ()


def parse_activation(output: bytes, declared: Mapping[str, str]) -> Activation:
    """Parse the output of `ACTIVATE`, which ran with the file's variables. Raises CallerError."""
    *listings, packages = output.decode(errors="replace").split("\0\0")
    if len(listings) != 3 or max(map(len, listings)) > _MAX_VARIABLES_BYTES:
        raise invalid("run.python", "an activation script has exited, or has set over 64 KiB")
    before, plain, after = (dict(re.findall(r"(?:^|\0)(\w+)=([^\0]*)", each)) for each in listings)
    version = re.search(r"(?<!\S)python-(\d)\.(\d{1,2})\.", packages)
    names = [each.removesuffix(".json") for each in packages.split()]
    return changed(
        _changes(before, after, declared),
        before_scripts=_changes(before, plain, declared) if "/activate.d/" in packages else None,
        packages=tuple(each for each in names if re.match(ANY_MARKER, each[:100])),
        python_version=tuple(map(int, version.groups())) if version else (),
    )


def _changes(
    before: Mapping[str, str], after: Mapping[str, str], declared: Mapping[str, str]
) -> Activation:
    variables = {
        name: value
        for name, value in after.items()
        if name in declared or value != before.get(name)
        if name not in _SHELL_VARIABLES and not name.startswith(RESERVED_ENV)
    }
    known = set(before.get("PATH", "").split(":"))
    path = [each for each in after.get("PATH", "").split(":") if each not in known]
    path = [each for each in path if not each.endswith("/condabin")]
    return Activation(variables=variables, path=tuple(path))


def channel_server(*sources: Mapping[str, str]) -> str:
    """Return the URL above named channels, from the first set of variables that has one."""
    kind = MIRROR_KINDS[CONDA]
    urls = (variables.get(name) for variables in sources for name in kind.all_variables)
    return next(filter(None, urls), kind.origin)


def cache_name(*servers: str) -> str:
    """Return the directory for the downloads of a file that names these servers.

    micromamba confuses channels of one name on different servers.
    """
    return f"conda-{hashlib.sha256(repr(servers).encode()).hexdigest()[:32]}"


def without_noise(output: str) -> str:
    """Remove micromamba's routine warnings, and its advice about a cache that users cannot see."""
    return _NOISE.sub("", output[-64_000:]).strip()


def cuda_version(node: NodeCapability) -> str:
    """Return the newest CUDA that all GPUs of a node can run, or "" if it has none.

    A build sees no device, so the solver would otherwise choose packages for CPUs.
    """
    tags = (runtime_tags(device, node.software) for device in node.devices)
    major = min((int(each["cuda_major"]) for each in tags if "cuda_major" in each), default=0)
    if not major:
        return ""
    of_driver = node.software[CUDA]
    return of_driver if of_driver.startswith(f"{major}.") else f"{major}.9"
