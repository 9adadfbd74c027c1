"""Load a service's configuration. Flags override the environment, which overrides the TOML file.

Each service declares a `Settings` class. All validation errors are reported together as
CONFIG_INVALID, and an unknown key gets a suggestion.
"""

import difflib
import ipaddress
import os
import re
import ssl
import tomllib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, ClassVar, Self
from urllib.parse import urlsplit

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    PrivateAttr,
    ValidationError,
    model_validator,
)
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from intertie.base.text_input import read_start
from intertie.base.values import changed
from intertie.errors import FieldViolation, IntertieError, Reason, error
from intertie.formats.toml_file import parse_toml, toml_place
from intertie.model.changes import MAX_REHEARSAL_MS
from intertie.model.lookalikes import with_lookalike_hint
from intertie.model.names import REGION, TRUST_DOMAIN
from intertie.model.site_network import MIRROR_KINDS, NO_INDEX, PACKAGES, ProjectEgress, SiteNetwork
from intertie.model.units import format_millis, parse_byte_count, parse_bytes, parse_millis
from intertie.transport.proxy import parse_proxy
from serverlib.model.egress import parse_egress_rule

NESTED = "__"
"""Separates the parts of a key in an environment variable: INTERTIE_FEDERATION_TIMING__LEASE."""
INSTALLERS_DIRECTORY = "public-installers"
"""In a region's `state_dir`. `intertie server init` fills it, and the console serves it."""
UPLOAD_TIMEOUT_MS = 86_400_000
"""Idle time after which an unfinished or unclaimed upload is deleted."""
DEFAULT_MAX_OUTAGE_MS = 10_000
RECONNECT_MS = 20_000
"""How much longer than an outage a peer can be silent, at a round-trip time of 600 ms.

The last heartbeat is up to 2 s old when the outage begins. After it, the backoff of TCP or of the
agent takes up to 8 s, and the handshakes and the hello take four round trips. The rest allows for
lost packets.
"""
_ADDRESS = re.compile(
    r"(?:\[(?P<v6>[^\]]+)\]|(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?):(?P<port>\d{1,5})", re.ASCII
)
_REGISTRY = re.compile(r"[a-z0-9-]+(?=[.:])(\.[a-z0-9-]+)*(:\d{1,5})?")
_MIRROR = re.compile(r"https?://([^/@\s]+@)?[\w.-]+(:\d+)?(/[\w./~%+@:=-]*)?", re.ASCII)
_CERTIFICATE = re.compile(r"-+BEGIN CERTIFICATE-+[\w\s+/=]+-+END CERTIFICATE-+", re.ASCII)


def _reader(parse: Any) -> BeforeValidator:  # noqa: ANN401 - any of the parsers of units
    def read(value: object) -> object:
        if not isinstance(value, str | int | float):
            return value
        try:
            return parse(value)
        except IntertieError as exc:
            remedy = f". {exc.remedy.removesuffix('.')}" if exc.remedy else ""
            raise ValueError(exc.fields[0].description + remedy) from None

    return BeforeValidator(read)


def _region_id(text: str) -> str:
    if REGION.fullmatch(text) is None:
        raise ValueError(f"{text[:40]!r} is not a region id: [a-z][a-z0-9-]{{1,30}}")
    return text


def _listen_address(text: str) -> str:
    if not text:
        return text
    match = _ADDRESS.fullmatch(text)
    if match is None or int(match["port"]) > 65_535:
        raise ValueError(f"{text[:80]!r} is not host:port, such as example.org:7443 or [::1]:7443")
    if match["v6"]:
        ipaddress.IPv6Address(match["v6"])
    return text


def _address(text: str) -> str:
    if _listen_address(text) and int(text.rpartition(":")[2]) == 0:
        raise ValueError(f"{text[:80]!r} has port 0, to which nobody can connect")
    return text


def _trust_domain(text: str) -> str:
    if TRUST_DOMAIN.fullmatch(text) is None:
        raise ValueError(f"{text[:80]!r} is not a trust domain: use lower-case DNS labels")
    return text


def _store(url: str) -> str:
    """Check the URL of a store. The error does not quote it, because it may hold a password."""
    is_sqlite = url.startswith("sqlite:///") and url != "sqlite:///"
    is_postgres = url.startswith(("postgresql://", "postgres://")) and urlsplit(url).path[1:]
    if not (url in ("", "memory:") or is_sqlite or is_postgres):
        raise ValueError("must be sqlite:///PATH or postgresql://USER:PASSWORD@HOST/DATABASE")
    return url


ListenAddress = Annotated[str, AfterValidator(_listen_address)]
"""`host:port` to listen on, or empty. Port 0 lets the system choose."""
Address = Annotated[str, AfterValidator(_address)]
"""`host:port` to connect to, or empty."""
Endpoint = Annotated[Address, Field(min_length=1)]
"""`host:port` to connect to."""
TrustDomain = Annotated[str, AfterValidator(_trust_domain)]
RegionId = Annotated[str, AfterValidator(_region_id)]
Millis = Annotated[int, _reader(parse_millis), PlainSerializer(format_millis, when_used="json")]
"""A duration such as `90s`, stored in milliseconds."""

Bytes = Annotated[int, _reader(parse_bytes)]
"""A size such as `4MiB`, stored in bytes."""
ByteCount = Annotated[int, _reader(parse_byte_count)]
"""A size that may be small, in a setting whose name says that a plain number is bytes."""


def millis(duration: str) -> int:
    """Convert a duration such as `90s` to milliseconds, for a field's default."""
    return parse_millis(duration)


class Section(BaseModel):
    """A table in the configuration file."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class AuditSection(Section):
    """Settings for the audit log and the change logs."""

    every: Millis = Field(
        default=millis("1h"),
        ge=millis("1s"),
        description="How often log heads are recorded and exchanged with the other service.",
    )
    changes: Millis = Field(
        default=millis("100d"),
        ge=millis("8d"),
        description="Retention period of the change logs.",
    )
    keep: Millis = Field(
        default=millis("400d"),
        ge=millis("8d"),
        description="Retention period of the audit log; at least as long as `changes`.",
    )

    @model_validator(mode="after")
    def _check_retention(self) -> Self:
        if self.keep < self.changes:
            raise ValueError("keep must not be shorter than changes")
        return self


class GateSection(Section):
    """Rehearsal of changes before they take effect (docs/operate/change-gate.md)."""

    mandatory: bool = Field(
        default=False,
        description="Rehearse every change of the administrator (at the federation), or of the "
        "operator (at a region).",
    )
    timeout: Millis = Field(
        default=millis("2m"), gt=0, le=MAX_REHEARSAL_MS, description="Time limit of a rehearsal."
    )
    max_memory: Bytes = Field(
        default=2 << 30, ge=256 << 20, le=1 << 50, description="Memory limit of a rehearsal."
    )


class ConsoleSection(Section):
    """The web console (docs/start/console.md)."""

    listen: ListenAddress = Field(
        default="",
        description="host:port of the console. Empty disables it.",
    )
    url: str = Field(
        default="",
        pattern=r"^(https://[a-z0-9.\[\]:-]+|http://(localhost|127\.0\.0\.1)(:\d+)?)?$",
        description="Origin that browsers use, such as https://console.example.org. Requests for "
        "other hosts are refused. Default: the address of `listen`.",
    )
    cert_file: Path | None = Field(
        default=None,
        description="PEM certificate chain that browsers trust. Required unless `listen` is a "
        "loopback address. It is read again every minute.",
    )
    key_file: Path | None = Field(default=None, description="PEM private key of `cert_file`.")

    @model_validator(mode="after")
    def _check_exposure(self) -> ConsoleSection:
        is_loopback = self.listen.rpartition(":")[0] in ("", "127.0.0.1", "localhost", "[::1]")
        if not is_loopback and not (self.cert_file and self.url.startswith("https:")):
            raise ValueError("listen is not on loopback, so set cert_file and an https url")
        return self


def _proxy(url: str) -> str:
    try:
        return url and parse_proxy(url, "proxy").url
    except IntertieError:
        raise ValueError("must be http://[USER:PASSWORD@]HOST:PORT, percent-encoded") from None


def _mirrors(mirrors: dict[str, str]) -> dict[str, str]:
    for name, url in mirrors.items():
        if name not in MIRROR_KINDS and not _REGISTRY.fullmatch(name):
            kinds = ", ".join(MIRROR_KINDS)
            raise ValueError(f'{name[:80]!r} is not {kinds} or a registry, such as "docker.io"')
        is_local = name == PACKAGES and (url == NO_INDEX or url.startswith("file:///"))
        has_login = name != PACKAGES and "@" in url
        if not is_local and (has_login or not _MIRROR.fullmatch(url) or urlsplit(url).port == 0):
            raise ValueError(f"{name} must be a URL of the form http[s]://HOST[:PORT][/PATH]")
    return mirrors


class NetworkSection(Section):
    """How the site reaches the internet (docs/operate/closed-sites.md)."""

    proxy: Annotated[str, AfterValidator(_proxy)] = Field(
        default="", repr=False, description="The HTTP proxy: http://[USER:PASSWORD@]HOST:PORT."
    )
    no_proxy: tuple[Annotated[str, Field(pattern=r"^[^\s,]+$")], ...] = Field(
        default=(), description="Domains, addresses and CIDR ranges that are reached directly."
    )
    trust_proxy_dns: bool = Field(
        default=False,
        description="Give the proxy the host names that tenants choose, not checked addresses. The "
        "proxy itself must then deny the site's network.",
    )
    ca_file: Path | None = Field(
        default=None, description="PEM file with CAs that are trusted in addition to the host's."
    )

    def as_settings(self) -> SiteNetwork:
        """Convert to plain values. Raises CONFIG_INVALID if the CA file is unusable."""
        pem = ""
        if self.ca_file is not None:
            try:
                # The file may also hold a private key, which must not reach the nodes.
                found = _CERTIFICATE.findall(self.ca_file.read_text(encoding="latin-1"))
                pem = "\n".join([*found, ""])
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
            except (OSError, ValueError) as exc:
                message = f"network.ca_file: cannot read certificates from {self.ca_file}: {exc}."
                raise _invalid(message, "Name a PEM file.") from None
        return SiteNetwork(**self.model_dump(exclude={"ca_file"}), ca_pem=pem)


class MirroredNetworkSection(NetworkSection):
    """How the site reaches the internet. Nodes inherit it (docs/operate/closed-sites.md)."""

    mirrors: Annotated[dict[str, str], AfterValidator(_mirrors)] = Field(
        default={},
        description="Mirror URLs for `packages`, `conda`, `hub`, `modelscope` and registries "
        'like `"docker.io"`.',
    )


def _egress_rule(text: str) -> str:
    parse_egress_rule(text)
    return text


EgressRuleText = Annotated[str, AfterValidator(_egress_rule)]


class RegionNetworkSection(MirroredNetworkSection):
    """How the site reaches the internet. Nodes inherit it (docs/operate/closed-sites.md)."""

    project_egress: dict[str, tuple[EgressRuleText, ...]] = Field(
        default={},
        description="Private destinations that only one project may reach, such as "
        '`{vision = ["10.1.0.0/16"]}`. They add to `sandbox.allow_egress` of each node, '
        "unless its network is `restricted`.",
    )

    def as_settings(self) -> SiteNetwork:
        """Convert to plain values. Raises CONFIG_INVALID if the CA file is unusable."""
        egress = (ProjectEgress(project=p, allow=a) for p, a in self.project_egress.items())
        return changed(super().as_settings(), project_egress=tuple(egress))


class EtcdSection(Section):
    """The connection to etcd. It is optional, and an etcd outage does not stop any task."""

    endpoints: tuple[Endpoint, ...] = Field(
        default=(), description="host:port of each etcd member."
    )
    ca: Path | None = Field(
        default=None, description="CA certificate for etcd; never the federation's CA."
    )
    cert: Path | None = Field(default=None, description="Client certificate for etcd.")
    key: Path | None = Field(default=None, description="Private key of the client certificate.")
    ttl_seconds: int = Field(
        default=10, gt=1, le=86_400, description="TTL of this process's session in etcd."
    )
    compact_interval: Millis = Field(
        default=millis("5m"),
        ge=0,
        description="Interval at which the leader compacts the history of etcd. 0s disables it.",
    )

    @model_validator(mode="after")
    def _all_or_none(self) -> Self:
        given = [path is not None for path in (self.ca, self.cert, self.key)]
        if any(given) and not all(given):
            raise ValueError("ca, cert and key must be set together")
        return self


def check_recipient(text: str) -> str:
    """Return a public key of age. The ValueError does not quote it: it may be a private key."""
    import pyrage  # Most servers never need it.

    try:
        pyrage.x25519.Recipient.from_str(text)
    except pyrage.RecipientError:
        raise ValueError("is not a public key from `intertie server backup keygen`") from None
    return text


class BackupSection(Section):
    """Scheduled backups (docs/operate/backup.md)."""

    url: str = Field(
        default="",
        description="Absolute path of a directory, or s3://BUCKET/PREFIX with the key in the usual "
        "AWS_* variables. Empty disables scheduled backups.",
    )
    every: Millis = Field(
        default=millis("6h"), ge=millis("1s"), description="Time between two backups."
    )
    keep: int = Field(default=28, ge=1, description="Number of backups that are kept.")
    recipients: tuple[Annotated[str, AfterValidator(check_recipient)], ...] = Field(
        default=(), description="Public keys (age1...) for which each backup is encrypted."
    )
    allow_unencrypted: bool = Field(
        default=False, description="Write backups without `recipients`. They hold private keys."
    )

    @model_validator(mode="after")
    def _check_url(self) -> Self:
        if not re.fullmatch(r"|/.*|s3://[a-z0-9][a-z0-9.-]+(/[\w.=-]+)*/?", self.url):
            raise ValueError("url must be an absolute path or s3://BUCKET/PREFIX")
        if self.url.startswith("s3:") and not (self.recipients or self.allow_unencrypted):
            raise ValueError(
                "a backup holds private keys, so set recipients to encrypt it for S3, or set "
                "allow_unencrypted"
            )
        return self


@dataclass(frozen=True, slots=True)
class ConfigInput:
    """What a configuration was loaded from. `values` include those of variables and flags."""

    file: Path | None = field(default=None, compare=False)
    text: str = field(default="", compare=False, repr=False)
    values: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    ignored: Sequence[str] = field(default=(), compare=False)
    """The removed settings that the input still has."""


class Settings(BaseSettings):
    """Base class for a service's configuration. Subclasses set `env_prefix`."""

    model_config = SettingsConfigDict(extra="forbid", frozen=True, env_nested_delimiter=NESTED)

    removed: ClassVar[Mapping[str, str]] = {}
    """The value that applies in place of each removed setting, by key.

    The table only grows, so that the configuration of any earlier release starts its server.
    """

    _input: ConfigInput = PrivateAttr(default_factory=ConfigInput)

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],  # noqa: ARG003 - pydantic passes it
        init_settings: PydanticBaseSettingsSource,
        *_: PydanticBaseSettingsSource,
        **_others: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Read only the given values. `load` has merged the environment into them."""
        return (init_settings,)

    @property
    def loaded_from(self) -> ConfigInput:
        """The input of `load`, from which a backup can recreate this configuration."""
        return self._input


class EnrollmentSection(Section):
    """Enrollment of new members. Without a CA, identities must be created manually."""

    ca_dir: Path | None = Field(
        default=None,
        description="Directory of the CA that issues certificates, including this server's own: "
        "ca-key.pem, ca.pem, chain.pem, root.pem. For the federation, prefer an intermediate CA "
        "(intertie admin ca init --intermediate).",
    )
    listen: ListenAddress = Field(
        default="", description="host:port of the listener for clients without a certificate."
    )
    join_endpoints: tuple[Endpoint, ...] = Field(
        default=(),
        description="Advertised addresses of that listener. Default: `enrollment.listen`.",
    )
    endpoints: tuple[Endpoint, ...] = Field(
        default=(),
        description="Addresses that members use after joining. Default: the top-level `listen`.",
    )
    max_offline: Millis = Field(
        default=millis("90d"),
        gt=0,
        description="How long a node, an operator or a user who joined with a token can be "
        "offline and still get a new certificate with its own key.",
    )

    @model_validator(mode="after")
    def _check_ca(self) -> Self:
        if self.listen and self.ca_dir is None:
            raise ValueError("ca_dir is needed with listen: only a CA can issue certificates")
        return self


class ServiceSettings(Settings):
    """The settings that a federation replica and a regional scheduler have in common."""

    state_dir: Path = Field(description="Directory for the persistent state.")
    identity_dir: Path | None = Field(
        default=None,
        description=(
            "Directory with key.pem, cert.pem, trust.pem and region-trust.pem. Default: "
            "<state_dir>/identity."
        ),
    )
    store: Annotated[str, AfterValidator(_store)] = Field(
        default="",
        description="URL of the store: postgresql://USER:PASSWORD@HOST/DATABASE, or SQLite below "
        "the state directory if empty.",
    )
    blobs: str = Field(
        default="",
        pattern=r"^(s3://[^:]+|[^:]*)$",
        description="The blob root: a directory, or s3://BUCKET/PREFIX with the key in the usual "
        "AWS_* variables. Default: <state_dir>/blobs.",
    )
    metrics_host: str = Field(
        default="127.0.0.1",
        description="Address of /metrics and /healthz. They have no authentication.",
    )
    metrics_port: int = Field(
        default=0,
        ge=0,
        le=65535,
        description="Port of /metrics and /healthz; 0 lets the system choose.",
    )
    log_level: str = Field(
        default="INFO", pattern=r"^(DEBUG|INFO|WARNING|ERROR)$", description="Minimum log level."
    )
    audit: AuditSection = AuditSection()
    backup: BackupSection = BackupSection()
    gate: GateSection = GateSection()
    network: NetworkSection = NetworkSection()
    enrollment: EnrollmentSection = EnrollmentSection()

    @property
    def identity_path(self) -> Path:
        """The directory of the certificate and its key."""
        return self.identity_dir or self.state_dir / "identity"

    @property
    def store_url(self) -> str:
        """The URL of the store."""
        return self.store or f"sqlite:///{(self.state_dir / 'store.sqlite').absolute()}"

    @property
    def uploads_path(self) -> Path:
        """The directory of unfinished uploads, if the blob root is in S3."""
        return self.state_dir / "uploads"

    @property
    def blobs_url(self) -> str:
        """The directory or URL of the blob root."""
        return self.blobs or str((self.state_dir / "blobs").absolute())


def load[S: Settings](
    settings: type[S],
    *,
    file: Path | None = None,
    flags: Sequence[str] = (),
    environment: Mapping[str, str] | None = None,
    defaults: Mapping[str, Any] | None = None,
    read: Callable[[Path], bytes] = read_start,
) -> S:
    """Load and validate a configuration.

    Args:
        settings: The configuration class.
        file: A TOML file. Relative paths in it are not resolved against its location.
        flags: Overrides in the form `key=value` or `section.key=value`.
        environment: Defaults to `os.environ`.
        defaults: Values that replace the defaults of the class, in the form of the file.
        read: Returns the content of the file.

    Raises:
        IntertieError: CONFIG_INVALID, listing every error.
    """
    environment = os.environ if environment is None else environment
    prefix = str(settings.model_config.get("env_prefix", ""))
    _refuse_unknown_variables(settings, prefix, environment)
    merged = dict(defaults or {})
    text, values = _read_toml(file, read) if file is not None else ("", {})
    _merge(merged, values)
    _merge(merged, _from_environment(settings, environment))
    for flag in flags:
        _merge(merged, _from_flag(settings, flag))
    ignored = [key for key in settings.removed if _delete(merged, key.split("."))]
    try:
        config = settings.model_validate(merged, by_name=True)
    except ValidationError as exc:
        raise _validation_error(settings, exc, file, text) from None
    config._input = ConfigInput(file, text, merged, ignored)  # noqa: SLF001 - only set here
    return config


def with_overrides[S: Settings](config: S, values: Mapping[str, str]) -> S:
    """Return a copy with each `section.key` set as by a flag. Raises CONFIG_INVALID."""
    for name, text in values.items():
        [(prefix, given)] = _from_flag(type(config), f"{name}={text}").items()
        section = getattr(config, prefix)
        try:
            parsed = type(section).model_validate(given)
        except ValidationError as exc:
            problem = exc.errors()[0]["msg"].removeprefix("Value error, ")
            problem = explain_removal(type(config), name) or problem
            raise _invalid(f"{name}: {problem}.", "See docs/reference/configuration.md.") from None
        section = section.model_copy(update={key: getattr(parsed, key) for key in given})
        config = config.model_copy(update={prefix: section})
    return config


def _from_environment(settings: type[Settings], environment: Mapping[str, str]) -> dict[str, Any]:
    source = EnvSettingsSource(settings)
    source.env_vars = {k.lower(): v for k, v in environment.items()}
    return source()


def _read_toml(file: Path, read: Callable[[Path], bytes]) -> tuple[str, dict[str, Any]]:
    try:
        return parse_toml(read(file), str(file))
    except OSError as exc:
        raise _invalid(f"{file} cannot be read: {exc.strerror}.", "Check the path.") from None


def _from_flag(settings: type[Settings], flag: str) -> dict[str, Any]:
    """Parse a value as TOML. A text, or what is not TOML, is taken as it was typed."""
    key, equals, text = flag.partition("=")
    if not equals or not key:
        raise _invalid(f"{flag[:80]!r} is not KEY=VALUE.", "For example: timing.lease=20s.")
    try:
        value: Any = tomllib.loads(f"v = {text}")["v"]
    except tomllib.TOMLDecodeError:
        value = text
    if not isinstance(value, str) and _is_text(settings, key.split(".")):
        value = text
    for part in reversed(key.split(".")):
        value = {part: value}
    assert isinstance(value, dict), "a key has at least one part"
    return value


def _is_text(model: Any, keys: Sequence[str]) -> bool:  # noqa: ANN401 - a field's type
    if not keys:
        return model in (str, Path, str | None, Path | None)
    info = getattr(model, "model_fields", {}).get(keys[0])
    return info is not None and _is_text(info.annotation, keys[1:])


def _merge(into: dict[str, Any], overrides: Mapping[str, Any]) -> None:
    for key, value in overrides.items():
        existing = into.get(key)
        if isinstance(existing, dict) and isinstance(value, Mapping):
            _merge(existing, value)
        else:
            into[key] = value


def _delete(values: dict[str, Any], path: Sequence[str]) -> bool:
    """Delete a key, and the sections that this empties. Return whether it was there."""
    name, *rest = path
    if not rest:
        return values.pop(name, None) is not None
    section = values.get(name)
    if not isinstance(section, dict) or not _delete(section, rest):
        return False
    if not section:
        del values[name]
    return True


def _refuse_unknown_variables(
    settings: type[Settings], prefix: str, environment: Mapping[str, str]
) -> None:
    known = {f"{prefix}{key}".upper() for key in _keys(settings, NESTED)}
    for name in sorted(environment):
        if name.startswith(prefix.upper()) and name not in known:
            key = name[len(prefix) :].lower().replace(NESTED, ".")
            if key not in settings.removed:
                message = f"{name} is not a known setting{_nearest(name, known)}."
                raise _invalid(message, "Correct or unset it.")


def _keys(model: type[BaseModel], separator: str, prefix: str = "") -> Iterable[str]:
    for name, info in model.model_fields.items():
        yield prefix + name
        inner = info.annotation
        if isinstance(inner, type) and issubclass(inner, BaseModel):
            yield from _keys(inner, separator, prefix + name + separator)


def _validation_error(
    settings: type[Settings], exc: ValidationError, file: Path | None, content: str
) -> IntertieError:
    known = list(_keys(settings, "."))
    fields: list[FieldViolation] = []
    for detail in exc.errors(include_url=False, include_context=False):
        key = ".".join(str(part) for part in detail["loc"])
        if detail["type"] == "extra_forbidden":
            fields.append(FieldViolation(key, f"is not a known setting{_nearest(key, known)}"))
        else:
            text = detail["msg"].removeprefix("Value error, ")
            if isinstance(detail["input"], str):
                text = with_lookalike_hint(text, detail["input"])
            fields.append(FieldViolation(key, text[:1].lower() + text[1:]))
    message = "; ".join(f"{f.field}: {f.description}" if f.field else f.description for f in fields)
    first_key = exc.errors()[0]["loc"]
    where = f"{toml_place(str(file), content, first_key)}: " if file is not None else ""
    return error(
        Reason.CONFIG_INVALID,
        f"{where}{message}.",
        remedy="Correct the configuration and check it with --check.",
        fields=fields,
    )


def explain_removal(settings: type[Settings], key: str) -> str:
    """Return what replaces a removed setting, or an empty string for any other key."""
    value = settings.removed.get(key)
    return f"was removed, so delete it; the value is always {value}" if value else ""


def _nearest(key: str, known: Iterable[str]) -> str:
    near = difflib.get_close_matches(key, list(known), n=1, cutoff=0.5)
    return f"; the nearest is {near[0]}" if near else ""


def _invalid(message: str, remedy: str) -> IntertieError:
    return error(Reason.CONFIG_INVALID, message, remedy=remedy)


def check_covers_outage(
    max_outage_ms: int, timeouts_ms: Mapping[str, int], needed_ms: Mapping[str, int]
) -> None:
    """Raise ValueError if a timeout is shorter than an outage of `max_outage_ms` needs.

    Both mappings are by the key in the `timing` section.
    """
    for key, min_ms in needed_ms.items():
        if timeouts_ms[key] < min_ms:
            raise ValueError(
                f"{key} must be at least {format_millis(min_ms)} to outlast a max_outage of "
                f"{format_millis(max_outage_ms)} and the time to reconnect. Remove {key} to get "
                "that value"
            )


SCRUB_INTERVAL_MS = 7 * 86_400_000
SCRUB_BYTES_PER_S = 8 << 20
"""The pace of the search for damaged blobs. A region can change it."""
