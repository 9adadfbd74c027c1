"""Parse the remote URIs of a task. The parsers raise ValueError."""

import re

from intertie.base.values import Value
from intertie.model.inputs import HUGGING_FACE, MODELSCOPE
from intertie.model.texts import relative_path_error

_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,254}")
_HUB = re.compile(
    r"\w+://(?:(?P<kind>model|dataset|space)s/)?"
    r"(?P<repository>\w[\w.-]*(?:/\w[\w.-]*)?)"
    r"(?:@(?P<revision>refs/pr/\d+|refs/convert/\w+|[^/]+))?(?:/(?P<path>.*?))?/?",
    re.ASCII,
)
VARIABLE = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]*)\}")
_URL = re.compile(r"https://([^/?@]*@)?([\w.-]+|\[[0-9a-fA-F:.]+\])(:\d{1,5})?([/?].*)?")
_DIGEST = re.compile(r"sha256=([0-9a-fA-F]{64})")


class HubUri(Value, frozen=True, kw_only=True):
    """A repository of a model hub. `path` is a file, a directory, a glob or empty."""

    scheme: str
    kind: str
    repository: str
    revision: str
    path: str


def parse_s3(uri: str) -> tuple[str, str]:
    """Return the bucket and the key of `s3://BUCKET/KEY`. The key has no trailing slash."""
    bucket, _, key = uri.removeprefix("s3://").removesuffix("/").partition("/")
    if not uri.startswith("s3://") or not _BUCKET.fullmatch(bucket):
        raise ValueError("must have the form s3://BUCKET/PREFIX")
    if key and (problem := relative_path_error(key)):
        raise ValueError(f"the key {problem}")
    return bucket, key


def parse_hub(uri: str) -> HubUri:
    """Parse `SCHEME://[datasets/]OWNER/NAME[@REVISION][/PATH]`, the form of huggingface_hub."""
    is_modelscope = uri.startswith(MODELSCOPE)
    scheme = MODELSCOPE if is_modelscope else HUGGING_FACE
    default_branch = "master" if is_modelscope else "main"
    match = _HUB.fullmatch(uri)
    if match is None or (
        is_modelscope and (match["kind"] == "space" or "/" not in match["repository"])
    ):
        raise ValueError(f"must have the form {scheme}[datasets/]OWNER/NAME[@REVISION][/PATH]")
    if match["path"] and (problem := relative_path_error(match["path"])):
        raise ValueError(f"the path {problem}")
    return HubUri(
        scheme=scheme,
        kind=match["kind"] or "model",
        repository=match["repository"],
        revision=(match["revision"] or default_branch).replace("%2F", "/"),
        path=match["path"] or "",
    )


def parse_https(uri: str) -> tuple[str, str]:
    """Return the URL and the digest of `https://HOST/PATH[#sha256=DIGEST]`."""
    url, _, fragment = uri.partition("#")
    if not _URL.fullmatch(url):
        raise ValueError("must have the form https://HOST/PATH")
    digest = _DIGEST.fullmatch(fragment)
    if fragment and digest is None:
        raise ValueError("the only fragment allowed is #sha256= with 64 hex digits")
    return url, digest[1].lower() if digest else ""
