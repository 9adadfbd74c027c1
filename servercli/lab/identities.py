"""The identities and contexts of a lab's owner. They derive from the CAs in the lab's directory."""

from dataclasses import replace
from pathlib import Path

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.identity.authority import new_key
from intertie.identity.ca_files import load_authority
from intertie.identity.files import write_private
from intertie.identity.issue import issue
from intertie.identity.load import JOIN_ENDPOINTS, load, write_identity
from intertie.identity.local_issuer import ISSUER_FILE
from intertie.identity.spiffe import parse
from intertie.identity.sudo import call_as_owner
from intertie.sdk.contexts import Context, RegionAccess, load_contexts
from intertie.sdk.membership.config_file import read_config
from servercli.lab.steps import LabSettings
from serverlib.setup.federation_setup import ADMIN
from serverlib.setup.region_setup import OPERATOR, operator_context


def ensure_administrator(lab: LabSettings) -> None:
    """Write the identity and the context of the federation's administrator."""
    config = lab.config("federation")
    directory = config.with_name("admin")
    _ensure_identity(directory, config, f"admin/{ADMIN}", lab.jurisdiction)
    endpoint = _own_endpoint(lab, "federation")
    _ensure_context(Context(name=lab.admin_context, endpoint=endpoint, identity=str(directory)))


def ensure_owner(lab: LabSettings) -> None:
    """Write the identities and contexts with which the owner runs the region and the project."""
    config = lab.config("region")
    operator = config.with_name("operator")
    _ensure_identity(operator, config, f"operator/{OPERATOR}", "")
    subject = f"project/{lab.project}/owner"
    _ensure_identity(lab.owner, lab.config("federation"), subject, lab.jurisdiction)
    settings = read_config(config)
    endpoint = _own_endpoint(lab, "region")
    owner = Context(
        name=lab.name,
        endpoint=settings["federation.endpoints"][0],
        identity=str(lab.owner),
        trust_domain=settings["trust_domain"],
        region=RegionAccess(id=lab.name, endpoint=endpoint, identity=str(operator)),
    )
    _ensure_context(replace(owner, name=operator_context(lab.name), identity=str(operator)))
    _ensure_context(owner, use_if_new=True)


def issue_identity(
    directory: Path, config: Path, path: str, *, location: str = "", hosts: tuple[str, ...] = ()
) -> None:
    """Write a new identity with the SPIFFE path `path`, from the CA of the server of `config`."""
    settings = read_config(config)
    domain = settings["trust_domain"]
    ca = load_authority(Path(settings["enrollment.ca_dir"]), domain, settings.get("region"))
    subject = parse(f"spiffe://{ca.trust_domain}/{path}", domain)
    key = new_key()
    now = SystemClock().now()
    issued = issue(ca, subject, key.public_key(), now, location=location, hosts=hosts)
    call_as_owner(directory, write_identity, directory, key, issued)


def _own_endpoint(lab: LabSettings, part: str) -> str:
    """Return where the head reaches its server. A forwarded port may work only from outside."""
    settings = read_config(lab.config(part))
    address, _, port = settings.get("listen", "").rpartition(":")
    if address in ("0.0.0.0", "[::]"):  # noqa: S104 - nothing is bound here
        return f"{lab.host}:{port}"
    return str(settings["enrollment.endpoints"][0])


def _ensure_identity(directory: Path, config: Path, path: str, location: str) -> None:
    settings = read_config(config)
    try:
        load(directory, settings["trust_domain"])
    except IntertieError:
        issue_identity(directory, config, path, location=location)
    join_endpoints = "\n".join(settings["enrollment.join_endpoints"])
    write_private(directory / JOIN_ENDPOINTS, join_endpoints.encode())
    write_private(directory / ISSUER_FILE, settings["enrollment.ca_dir"].encode())


def _ensure_context(context: Context, *, use_if_new: bool = False) -> None:
    contexts = load_contexts(missing_ok=True)
    before = contexts.by_name.get(context.name)
    if before is not None:
        context = replace(context, beacons=before.beacons)
    contexts.with_context(context, use=use_if_new and before is None).save()
