"""Parse and check the manifest and the configuration of an image (OCI Image Format). No I/O.

All functions raise a `CallerError` for `run.image` if the image is invalid.
"""

import hashlib
import platform
import signal
from typing import Annotated

import msgspec

from intertie.errors import invalid

MAX_STRINGS = 250
MAX_LAYERS = 256
"""Docker builds at most 127, and overlayfs mounts at most 500."""
WRONG_ARCHITECTURE = "Use a multi-architecture image, or set resources.architecture."
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_BASE_VARIANTS = ("", "v1", "v8")
_MAX_USER_CHARS = 512

_Digest = Annotated[str, msgspec.Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]


class ImageProcess(msgspec.Struct, rename="pascal"):
    """How an image starts."""

    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    stop_signal: str = ""
    volumes: dict[str, object] | None = None


class _RootFs(msgspec.Struct):
    diff_ids: list[_Digest] | None = None


class _Configuration(msgspec.Struct):
    """The part of an image's configuration that a node uses (OCI Image Format, config.md)."""

    architecture: str = ""
    os: str = ""
    config: ImageProcess | None = None
    rootfs: _RootFs = msgspec.field(default_factory=_RootFs)


class _Descriptor(msgspec.Struct):
    digest: _Digest
    platform: dict[str, object] | None = None
    urls: list[str] | None = None


class _Manifest(msgspec.Struct):
    """A manifest, or an index of manifests."""

    layers: list[_Descriptor] | None = None
    manifests: list[_Descriptor] | None = None


class ImageDescription(msgspec.Struct):
    """An image for this node's platform.

    Attributes:
        digest: The digest of its manifest.
        process: How it starts.
        layers: For each layer, the digests of its blob and of its archive, the lowest first.
        has_urls: Whether it has foreign layers, for which a registry does not check access.
    """

    digest: str
    process: ImageProcess
    layers: list[tuple[str, str]]
    has_urls: bool

    @property
    def directories(self) -> tuple[str, ...]:
        """The directories that must exist, although no layer may have them."""
        return (self.process.working_dir, *(self.process.volumes or ()))

    def chain_ids(self) -> list[str]:
        """Identify each layer with all below it, and then a last layer for `directories`."""
        chain = [self.digest if self.has_urls else ""]
        for layer in (*self.layers, (self.process.user, self.directories)):
            chain.append(digest_of(msgspec.json.encode([chain[-1], layer])))
        return chain[1:]


def digest_of(content: bytes) -> str:
    """Return the digest by which a registry names this content."""
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def node_architecture() -> str:
    """Return this machine's CPU architecture as images name it."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def choose_platform(manifest: bytes) -> str:
    """Return the digest of this node's image in an index, or "" if `manifest` is no index."""
    entries = _decode(manifest, _Manifest, "manifest").manifests
    if entries is None:
        return ""
    own = {"os": "linux", "architecture": node_architecture()}
    for entry in sorted(entries, key=lambda entry: not entry.platform):
        found = entry.platform or own
        if own.items() <= found.items() and found.get("variant", "") in _BASE_VARIANTS:
            return entry.digest
    problem = f"no image found in its index for linux/{node_architecture()}."
    raise invalid("run.image", problem, remedy=WRONG_ARCHITECTURE)


def describe_image(manifest: bytes, configuration: bytes) -> ImageDescription:
    """Check the two documents of an image, and return what the node needs of them."""
    image = _decode(configuration, _Configuration, "configuration")
    found, needed = f"{image.os}/{image.architecture}", f"linux/{node_architecture()}"
    if found != needed:
        description = f"is for {found[:40]}, but the node is {needed}."
        raise invalid("run.image", description, remedy=WRONG_ARCHITECTURE)
    process = image.config or ImageProcess()
    _check_process(process)
    signal_number(process.stop_signal)
    blobs = _decode(manifest, _Manifest, "manifest").layers or []
    diff_ids = image.rootfs.diff_ids or []
    if not blobs or len(blobs) != len(diff_ids):
        problem = f"has {len(blobs)} layers and {len(diff_ids)} diff_ids."
        raise invalid("run.image", problem, remedy="Build and push it again with a current tool.")
    if len(blobs) > MAX_LAYERS:
        raise invalid("run.image", f"has more than {MAX_LAYERS} layers.", remedy="Squash it.")
    layers = [(blob.digest, diff_id) for blob, diff_id in zip(blobs, diff_ids, strict=True)]
    return ImageDescription(digest_of(manifest), process, layers, any(each.urls for each in blobs))


def _decode[T](document: bytes, kind: type[T], name: str) -> T:
    try:
        return msgspec.json.decode(document, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as exc:
        raise invalid("run.image", f"has an invalid {name}: {exc}") from None


def signal_number(text: str) -> int:
    """Parse a `StopSignal`, such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`."""
    numbers = {name[3:]: int(number) for name, number in signal.Signals.__members__.items()}
    numbers |= {str(number): number for number in range(1, signal.NSIG)}
    for offset in range(1, signal.SIGRTMAX - signal.SIGRTMIN):
        numbers[f"RTMIN+{offset}"] = signal.SIGRTMIN + offset
        numbers[f"RTMAX-{offset}"] = signal.SIGRTMAX - offset
    try:
        return numbers[text.upper().removeprefix("SIG") or "TERM"]
    except KeyError:
        raise invalid("run.image", f"has the unknown StopSignal {text[:40]!r}") from None


def _check_process(process: ImageProcess) -> None:
    fields = {
        "User": (process.user,),
        "WorkingDir": (process.working_dir,),
        "Env": process.env or (),
        "Entrypoint": process.entrypoint or (),
        "Cmd": process.cmd or (),
        "Volumes": tuple(process.volumes or ()),
    }
    if sum(map(len, fields.values())) > MAX_STRINGS:
        raise invalid("run.image", f"has more than {MAX_STRINGS} variables and arguments")
    for name, texts in fields.items():
        if any("\0" in text for text in texts):
            raise invalid("run.image", f"has a NUL byte in the field {name} of its configuration")
    if any(text[:1] == "=" for text in fields["Env"]):
        raise invalid("run.image", "has a variable without a name in the field Env")
    if len(process.user) > _MAX_USER_CHARS:
        raise invalid("run.image", f"has more than {_MAX_USER_CHARS} characters in the field User")
