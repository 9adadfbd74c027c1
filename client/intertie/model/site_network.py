"""How a site reaches the internet, and which sources a task needs (docs/operate/closed-sites.md).

A source is `PROXY`, a key of `MIRROR_KINDS`, or the name of an image registry.
"""

import re
from collections.abc import Iterable, Mapping

from intertie.base.values import Value, field
from intertie.model.images import DOCKER_HUB, parse_image
from intertie.model.inputs import HTTPS, HUGGING_FACE, MODELSCOPE, S3
from intertie.model.spec import DataItem, RunSpec

PROXY = "proxy"
PACKAGES = "packages"
CONDA = "conda"
MODEL_HUB = "hub"
MODELSCOPE_HUB = "modelscope"
HUBS = {HUGGING_FACE: MODEL_HUB, MODELSCOPE: MODELSCOPE_HUB}
"""The source of each scheme of a model hub."""
NO_INDEX = "none"
"""The mirror of packages at a site that has only directories of wheels."""
DATA_PORT = 7177
CA_VARIABLES = (
    *("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "PIP_CERT"),
    *("GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS", "AWS_CA_BUNDLE"),
)
_PIP_INSTALL = re.compile(r"\bpip3? install\b")
_OWN_INDEX = re.compile(
    r"index[-_]url|no[-_]index|find[-_]links|\.whl\b|(?<!\S)-i ?[\"']?(http|\$)", re.IGNORECASE
)


class MirrorKind(Value, frozen=True, kw_only=True):
    """A service that a mirror can replace.

    Attributes:
        origin: Its URL without a mirror.
        probe_path: A small resource below that URL. It need not exist.
        variables: These give the mirror's URL to tools.
        overrides: Further variables with which a tool would use another server.
        credential: The variable with a task's token for a model hub.
    """

    origin: str
    probe_path: str
    variables: tuple[str, ...]
    overrides: tuple[str, ...] = ()
    credential: str = ""

    @property
    def all_variables(self) -> tuple[str, ...]:
        """All variables that select a server, the strongest first."""
        return (*self.overrides, *self.variables)


MIRROR_KINDS = {
    PACKAGES: MirrorKind(
        origin="https://pypi.org/simple",
        probe_path="/pip/",
        variables=("UV_INDEX_URL", "PIP_INDEX_URL"),
        overrides=("PIP_NO_INDEX", "UV_DEFAULT_INDEX"),
    ),
    CONDA: MirrorKind(
        origin="https://conda.anaconda.org",
        probe_path="/robots.txt",
        variables=("MAMBA_CHANNEL_ALIAS", "CONDA_CHANNEL_ALIAS"),
    ),
    MODEL_HUB: MirrorKind(
        origin="https://huggingface.co",
        probe_path="/robots.txt",
        variables=("HF_ENDPOINT",),
        credential="HF_TOKEN",
    ),
    MODELSCOPE_HUB: MirrorKind(
        origin="https://modelscope.cn",
        probe_path="/robots.txt",
        variables=("MODELSCOPE_ENDPOINT",),
        credential="MODELSCOPE_API_TOKEN",
    ),
}
"""A new kind needs an entry here, and a condition in `sources_of`."""
SOURCE_TAGS = {
    PROXY: "reaches_proxy",
    DOCKER_HUB: "reaches_registry",
    **{kind: f"reaches_{kind}" for kind in MIRROR_KINDS},
}
"""The capability tag that is false while a node cannot reach a source."""


class ProjectEgress(Value, frozen=True, kw_only=True):
    """Private destinations that one project may reach, as texts for `parse_egress_rule`."""

    project: str
    allow: tuple[str, ...] = ()


class SiteNetwork(Value, frozen=True, kw_only=True):
    """The `[network]` table, with the content of its CA file. `proxy` may hold a password."""

    proxy: str = ""
    no_proxy: tuple[str, ...] = ()
    trust_proxy_dns: bool = False
    ca_pem: str = ""
    mirrors: Mapping[str, str] = field(default_factory=dict)
    project_egress: tuple[ProjectEgress, ...] = ()

    def __repr__(self) -> str:
        return "SiteNetwork(...)"

    def inheriting(self, region: "SiteNetwork") -> "SiteNetwork":
        """Return a node's own table, completed with its region's."""
        with_proxy = self if self.proxy else region
        return SiteNetwork(
            proxy=with_proxy.proxy,
            no_proxy=(*region.no_proxy, *self.no_proxy),
            trust_proxy_dns=self.trust_proxy_dns or with_proxy.trust_proxy_dns,
            ca_pem=region.ca_pem + self.ca_pem,
            mirrors={**region.mirrors, **self.mirrors},
            project_egress=region.project_egress,
        )


def proxy_variables(url: str, no_proxy: Iterable[str]) -> dict[str, str]:
    """Return the variables that send programs to a proxy. They disagree on the case."""
    direct = ",".join(dict.fromkeys(("localhost", "127.0.0.1", "::1", *no_proxy)))
    variables = {"http_proxy": url, "https_proxy": url, "no_proxy": direct}
    return variables | {name.upper(): value for name, value in variables.items()}


def sources_of(run: RunSpec, inputs: Iterable[DataItem]) -> list[str]:
    """Return the sources that a run needs. Any server of the task's own choice needs `PROXY`."""
    uris = [item.uri for item in inputs]
    script = " ".join((run.setup, *run.command, *(run.python.requirements if run.python else ())))
    if run.build is not None:
        script += f" {run.build.script}"
    sources = set()
    if run.python is not None or _PIP_INSTALL.search(script):
        sources.add(PROXY if _OWN_INDEX.search(script) else PACKAGES)
    if run.python is not None and run.python.is_conda:
        sources.add(CONDA)
    sources.update(hub for scheme, hub in HUBS.items() for uri in uris if uri.startswith(scheme))
    for kind in list(sources & MIRROR_KINDS.keys()):
        if any(name in run.env or name in run.secrets for name in MIRROR_KINDS[kind].all_variables):
            sources.remove(kind)
            sources.add(PROXY)
    if run.image and (image := parse_image(run.image)):
        sources |= {DOCKER_HUB} if image.registry == DOCKER_HUB else {image.registry, PROXY}
    if run.network == "internet" or any(uri.startswith((HTTPS, S3)) for uri in uris):
        sources.add(PROXY)
    return sorted(sources)


def default_data_port(listen: str) -> int:
    """Return the port of a region's data server, or 0 for any. `listen` is its API's host:port."""
    # Another port suggests several regions on one host.
    return DATA_PORT if listen.endswith(":7171") else 0
