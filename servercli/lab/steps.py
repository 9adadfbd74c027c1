"""The steps that set up a lab. Each skips what is done, so an interrupted setup can continue.

A lab is a federation, a region in it, and a project that has its home there.
"""

import io
import os
import shlex
import tempfile
from contextlib import redirect_stdout
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
from babel.numbers import get_territory_currencies

from intertie.base import lookup
from intertie.cli.clients import call_api, run
from intertie.cli.joining.user import join_as_user
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import Reason, error, invalid
from intertie.identity.files import file_error, write_private
from intertie.identity.join_string import Purpose
from intertie.model.site_network import DATA_PORT
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.config_file import CONFIG_FILE, edit_config, read_config
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.values import Join
from intertie.sdk.projects import ProjectClient
from servercli import systemd
from servercli.join.features import optional_services
from servercli.join.terms import LendingOptions, apply_terms
from servercli.lab.host import subnet_rules
from servercli.lab.policies import initial_lending, initial_trust
from servercli.ports import InboundPort, federation_ports, region_ports
from serverlib.setup.federation_setup import REPLICA, FederationSettings, create_federation
from serverlib.setup.node_setup import choose_node_id, join_node
from serverlib.setup.region_setup import (
    LENDING_FILE,
    RegionSettings,
    join_region,
    operator_context,
)
from serverlib.setup.site_network import network_settings
from serverlib.store.lock import LOCK_NAME

SYSTEM_DIRECTORY = Path("/var/lib/intertie")
SETTINGS_FILE = "lab.toml"
DEFAULT_NAME = "lab"
_PORTS = {
    "federation": {"listen": 7443, "enrollment.listen": 7444, "console.listen": 8443},
    "region": {"listen": 7171, "enrollment.listen": 7172, "console.listen": 8444},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class LabSettings:
    """What the first run has chosen. `name` is the region's ID, and the owner's context.

    `is_first` is false in a directory that 0.6 has created inside another lab's federation. That
    is an ordinary region, which only the commands for backups still treat as a lab.
    """

    directory: Path
    name: str
    host: str
    jurisdiction: str
    port_offset: int
    is_first: bool = True

    @property
    def project(self) -> str:
        """The project of the lab's people."""
        return f"{self.name}-team"

    @property
    def admin_context(self) -> str:
        """The context of the federation's administrator."""
        return f"{self.name}-admin"

    @property
    def data_port(self) -> int:
        """The port of the region's data server."""
        return DATA_PORT + self.port_offset

    @property
    def installers(self) -> Path:
        """The directory that the region's console serves."""
        return self.directory / "region" / "installers"

    @property
    def settings_file(self) -> Path:
        """The file that stores these settings."""
        return self.directory / SETTINGS_FILE

    @property
    def owner(self) -> Path:
        """The identity with which the owner manages the project."""
        return self.directory / "owner"

    @property
    def parts(self) -> tuple[str, ...]:
        """The lab's servers, in their starting order."""
        return ("federation", "region") if self.is_first else ("region",)

    @property
    def has_joined(self) -> bool:
        """Whether the region and the project are set up. The region's state is created last."""
        return lookup.exists(self.config("region")) and lookup.exists(self.state("region"))

    @property
    def init_command(self) -> str:
        """The command that repairs this lab."""
        options = () if self.directory == find_directory(None) else ("--dir", str(self.directory))
        return shlex.join(("intertie", "server", "init", *options))

    def check_has_federation(self) -> None:
        """Raise WRONG_STATE if the directory has only a region."""
        if not self.is_first:
            raise error(
                Reason.WRONG_STATE,
                f"{self.directory} has an ordinary region of another lab's federation.",
                remedy="Manage it as docs/operate/run-a-region.md describes. If it does not run, "
                f"start it: intertie server region serve --config {self.config('region')}",
            )

    def state(self, part: str) -> Path:
        """Return the state directory of the `federation` or the `region`."""
        return Path(read_config(self.config(part))["state_dir"])

    def unit(self, part: str) -> tuple[systemd.Service, str]:
        """Return the service and the name of the unit of the `federation` or the `region`."""
        return ("regional", self.name) if part == "region" else ("federation", REPLICA)

    def stop(self, part: str) -> None:
        """Stop the `federation` or the `region`, if it has a unit."""
        for unit in systemd.units_of(self.config(part)):
            systemd.stop_unit(unit)

    def config(self, part: str) -> Path:
        """Return the configuration file of the `federation`, the `region` or the `node`."""
        return self.directory / part / CONFIG_FILE

    def listeners(self, part: str) -> dict[str, str]:
        """Return the listen addresses of the `federation` or the `region`, by setting."""
        return {key: f"0.0.0.0:{port + self.port_offset}" for key, port in _PORTS[part].items()}

    def console(self, part: str) -> dict[str, str]:
        """Return the `[console]` table of the `federation` or the `region`."""
        listen = self.listeners(part)["console.listen"]
        return {
            "listen": listen,
            "url": f"https://{self.host}:{listen.rpartition(':')[2]}",
            "cert_file": str(self.directory / "console" / "cert.pem"),
            "key_file": str(self.directory / "console" / "key.pem"),
        }

    def ports(self) -> list[InboundPort]:
        """Return the ports that the lab's servers open."""
        federation = federation_ports(self.listeners("federation"))
        region = {**self.listeners("region"), "data_port": self.data_port}
        if lookup.exists(self.config("region")):
            configured = read_config(self.config("region"))
            optional = ("gateway.", "beacon.")
            region |= {key: configured[key] for key in configured if key.startswith(optional)}
        return [*federation, *region_ports(region)]


def installed_labs() -> list[Path]:
    """Return the directories of the labs whose regions have a unit of this user."""
    regions = (config.parent for config in systemd.configs_of("regional"))
    files = (each.with_name(SETTINGS_FILE) for each in regions if each.name == "region")
    own = (
        file.parent for file in files if lookup.exists(file) and file.lstat().st_uid == os.geteuid()
    )
    return [directory for directory in own if lookup.exists(directory / "federation")]


def find_directory(given: Path | None) -> Path:
    """Return `given`, or else the directory of this user's only lab, or else the default."""
    default = SYSTEM_DIRECTORY if os.geteuid() == 0 else Path.home() / "intertie-lab"
    labs = installed_labs()
    return (given or (labs[0] if len(labs) == 1 else default)).resolve()


def is_unused(directory: Path) -> bool:
    """Return whether a lab can be created in a directory. It may be a mount point."""
    return lookup.visible_names(directory) <= {LOCK_NAME, "lost+found"}


def load_lab(directory: Path, other_remedy: str = "") -> LabSettings:
    """Read the settings of a lab. Raises INVALID_FIELD if there is none, or CONFIG_INVALID."""
    if not lookup.exists(directory / SETTINGS_FILE):
        remedy = f"Run this on the head, as the user who set up the lab. {other_remedy}"
        raise invalid("--dir", f"{directory} has no lab.", remedy=remedy.strip())
    return read_table(directory / SETTINGS_FILE, LabSettings, directory=directory)


def read_table[T](file: Path, model: type[T], **others: object) -> T:
    """Read a TOML file with the fields of a dataclass, except `others`. Raises CONFIG_INVALID."""
    values = read_config(file)
    if unknown := sorted(set(values) - set(model.__annotations__)):
        raise file_error(file, f"has the unknown key {unknown[0]}", "Remove that line.")
    try:
        return msgspec.convert(values | others, model)
    except msgspec.ValidationError as exc:
        raise file_error(file, f"is invalid: {exc}", "Correct that line.") from None


def ensure_federation(lab: LabSettings) -> None:
    """Create the federation's files, unless they exist."""
    config = lab.config("federation")
    listeners = lab.listeners("federation")
    settings = FederationSettings(
        directory=config.parent,
        trust_domain=DEFAULT_TRUST_DOMAIN,
        hosts=(lab.host,),
        jurisdiction=lab.jurisdiction,
        currency=next(iter(get_territory_currencies(lab.jurisdiction[:2])), "USD"),
        listen=listeners["listen"],
        join_listen=listeners["enrollment.listen"],
        join_host="",
        console=lab.console("federation"),
        network=network_settings((lab.host,), with_mirrors=False)[0],
    )
    if not lookup.exists(config) and not lookup.exists(lab.config("region")):
        if lookup.exists(config.parent):  # An interrupted run has left keys that nobody uses yet.
            config.parent.rename(tempfile.mkdtemp(prefix="unfinished-", dir=lab.directory))
        create_federation(settings)


def join_federation(lab: LabSettings) -> None:
    """Create the region and the project in the lab's federation."""
    region = lab.config("region").parent
    with redirect_stdout(io.StringIO()):  # The steps would each print their own next step.
        joined = run(_join_as_region(lab))
        run(_join_as_owner(lab))
        write_private(region / LENDING_FILE, msgspec.yaml.encode(initial_lending(lab.project)))
        apply_terms(LendingOptions(directory=region, lend="", tariff=None, free=True), joined)
    print_lines(network_settings((lab.host,), with_mirrors=True)[1])
    contexts = load_contexts()
    owner = replace(contexts.get(lab.name), region=contexts.get(operator_context(lab.name)).region)
    contexts.with_context(owner, use=True).save()
    trust = initial_trust(lab.name)
    call_api(ProjectClient.from_context(lab.name), lambda c: c.set_trust(lab.project, trust))
    console = {f"console.{key}": value for key, value in lab.console("region").items()}
    rules = subnet_rules()
    egress = {f"network.project_egress.{lab.project}": rules}
    edit_config(lab.config("region"), {**console, **egress, "data_port": lab.data_port})
    print_lines([f"tasks of {lab.project} may reach {', '.join(rules)} (network.project_egress)"])


def join_again(lab: LabSettings) -> None:
    """Certify the region for the lab's host."""
    contexts = load_contexts(missing_ok=True)
    with redirect_stdout(io.StringIO()):
        run(_join_as_region(lab))
    contexts.save()  # The join has switched to its own context.


async def _join_as_region(lab: LabSettings) -> Join:
    async with AdminClient.from_context(lab.admin_context) as admin:
        token = await admin.create_token(Purpose.REGION, region=lab.name, pre_approved=True)
    listeners = lab.listeners("region")
    settings = RegionSettings(
        directory=lab.config("region").parent,
        jurisdiction=lab.jurisdiction,
        hosts=(lab.host,),
        listen=listeners["listen"],
        join_listen=listeners["enrollment.listen"],
        wait=True,
        has_lending_file=True,
    )
    async with await JoinClient.open("", token.token) as joiner:
        joined = await join_region(joiner, settings, print_lines, print_notice)
    assert joined is not None, "it waits for the approval"
    return joined


async def _join_as_owner(lab: LabSettings) -> None:
    """Redeem a token, which makes the owner a manager of the project."""
    async with AdminClient.from_context(lab.admin_context) as admin:
        token = await admin.create_token(
            Purpose.CLIENT,
            project=lab.project,
            member="owner",
            manager=True,
            location=lab.jurisdiction,
        )
    async with await JoinClient.open("", token.token) as joiner:
        await join_as_user(joiner, lab.owner, lab.name)


def start_node(lab: LabSettings, token: str) -> None:
    """Join this machine to the lab's region, and start its agent."""
    config = lab.config("node")

    async def join() -> None:
        async with await JoinClient.open("", token) as joiner:
            await join_node(joiner, config.parent, choose_node_id(), print_lines)

    if not lookup.exists(config):
        systemd.check_unit_is_free("agent", choose_node_id(), config)
        run(join())
        edit_config(config, optional_services(read_config(config)))
    systemd.ensure_running("agent", read_config(config)["node"], config)
