"""The pure parts of the sandbox: egress policy, devices, and reading an untrusted image."""

from ipaddress import ip_address
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from pydantic import SecretStr

from devcluster import sandbox as dev
from edge_agent.config import SandboxSection
from edge_agent.domain.settings import SandboxSettings
from edge_agent.drivers.environment import task_argv
from edge_agent.node_disk.steps import Image
from edge_agent.pilot.config import PilotConfig, agent_defaults
from edge_agent.sandbox.egress import EgressPolicy
from edge_agent.sandbox.image import SandboxUser, find_user, read_file
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.selftest.result import Support, advertise, describe_site_access, restrict
from edge_agent.software.index import index_servers
from edge_agent.supervisor.container import hooks, veth
from edge_agent.supervisor.container.spec import ContainerSpec
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.pool import Location
from intertie.model.spec import RunSpec
from serverlib.model.egress import parse_egress_rule
from tests.support.edge_agent_harness import CAPABILITY


def policy(*rules: str) -> EgressPolicy:
    own = frozenset({ip_address("198.51.100.7")})
    return EgressPolicy(tuple(map(parse_egress_rule, rules)), own, {"s3.corp": ("10.9.9.9",)})


@pytest.mark.parametrize(
    "address",
    [
        *("127.0.0.1", "127.8.8.8", "0.0.0.0", "::", "::1", "198.51.100.7", "10.0.0.1"),
        *("172.31.0.1", "192.168.1.1", "100.100.100.200", "169.254.169.254", "168.63.129.16"),
        *("fd00:ec2::254", "fe80::1%eth0", "::ffff:127.0.0.1", "64:ff9b::a00:1", "2002:a00:1::"),
    ],
)
def test_internal_addresses_are_denied(address: str) -> None:
    assert not policy().allows(address, 443)


@pytest.mark.parametrize("address", ["8.8.8.8", "203.0.113.5", "172.32.0.1", "2606:4700::1"])
def test_public_addresses_are_allowed(address: str) -> None:
    assert policy().allows(address, 443)


def test_a_build_without_a_network_gets_only_index_servers_that_the_operator_allows() -> None:
    env = {"PIP_EXTRA_INDEX_URL": "https://s3.corp:9000/a http://10.0.0.1/", "X": "https://x.org"}
    servers = index_servers(env)
    resolved = {"pypi.org": ("203.0.113.5",), "s3.corp": ("10.9.9.9",), "x.org": ("8.8.8.8",)}
    build = policy("s3.corp").restricted_to(EgressPolicy(tuple(servers), resolved=resolved))
    allowed = [("203.0.113.5", 443), ("10.9.9.9", 9000)]
    denied = [("203.0.113.5", 22), ("10.9.9.9", 22), ("10.0.0.1", 80), ("8.8.8.8", 443)]
    assert [each for each in allowed + denied if build.allows(*each)] == allowed
    own = index_servers({"PIP_INDEX_URL": "https://u:p@own.corp/simple"})
    assert [each.host for each in own] == ["own.corp"]
    assert index_servers({"PIP_NO_INDEX": "1"}) == []


@pytest.mark.parametrize(
    ("settings", "support", "expected"),
    [
        ({}, {"veth": ""}, ("filtered", "filtered", "")),
        ({"gang_host_network": True}, {"veth": ""}, ("filtered", "filtered", "ib0")),
        ({"gang_host_network": True}, {}, ("filtered", "host", "ib0")),
        ({"network": "restricted"}, {}, ("restricted", "none", "ib0")),
        ({"network": "restricted"}, {"network": "no tun"}, ("none", "none", "ib0")),
        ({}, {"network": "no tun"}, ("none", "none", "ib0")),
        ({"network": "auto"}, {"network": "no tun"}, ("host", "host", "ib0")),
    ],
)
def test_only_the_operator_opens_the_hosts_network(
    tmp_path: Path, settings: dict[str, Any], support: dict[str, Any], expected: tuple[str, ...]
) -> None:
    sandbox = Sandbox(SandboxSettings(**settings), tmp_path, None)
    restrict(sandbox, Support(**support))
    node = changed(CAPABILITY, location=Location(fabric="ib0"))
    node = advertise(node, sandbox, Support(**support), has_wheels=False)
    tags = node.sandbox_tags
    assert (tags["task_network"], tags["gang_network"], node.location.fabric) == expected


@pytest.mark.parametrize(
    ("settings", "support", "access", "takes_guests"),
    [
        ({"deny_egress": ("192.0.2.0/24",)}, {}, "closed", True),
        ({"deny_egress": ("192.0.2.0/24",)}, {"network": "no tun"}, "open", False),
        ({"deny_egress": ("192.0.2.0/24",)}, {"sandbox": "no crun"}, "open", False),
        ({"max_bandwidth": 1}, {}, "closed", False),
        ({"max_bandwidth": 1}, {"veth": ""}, "closed", True),
        ({"gang_host_network": True}, {}, "open to gangs", True),
        ({}, {"network": "no tun"}, "open", True),
    ],
)
def test_no_guests_where_a_network_limit_cannot_be_enforced(
    tmp_path: Path,
    settings: dict[str, Any],
    support: dict[str, Any],
    access: str,
    takes_guests: bool,
) -> None:
    lenient = SandboxSettings(network="auto", guests_without_sandbox=True, **settings)
    sandbox = Sandbox(lenient, tmp_path, None)
    restrict(sandbox, Support(**support))
    node = advertise(CAPABILITY, sandbox, Support(**support), has_wheels=False)
    assert (node.sandbox_tags["guests"] == "true") == takes_guests
    assert ("guests" not in node.problems) == takes_guests
    assert describe_site_access(lenient, Support(**support)).startswith(f"{access}:")


def test_no_node_starts_without_the_sandbox_that_its_network_needs(tmp_path: Path) -> None:
    pilot = PilotConfig(name="pilot-1", endpoint="region:1", token=SecretStr("t"))
    sections = [
        agent_defaults(pilot, {})["sandbox"],
        {"network": "restricted"},
        {"network": "none"},
    ]
    for section in sections:
        settings = SandboxSection(**section).as_settings()
        assert not settings.gang_host_network
        assert settings.network not in ("auto", "host")
        with pytest.raises(IntertieError, match="but there is no sandbox: no crun"):
            restrict(Sandbox(settings, tmp_path, None), Support(sandbox="no crun"))


def test_allow_rules_open_only_what_they_name() -> None:
    rules = policy("10.1.0.0/16", "localhost:5000-5001", "S3.corp:9000", "[fd00::/64]:443")
    allowed = [("10.1.2.3", 22), ("127.0.0.1", 5001), ("10.9.9.9", 9000), ("fd00::5", 443)]
    denied = [("10.2.0.1", 22), ("127.0.0.1", 5002), ("10.9.9.9", 22), ("fd00::5", 80)]
    assert [each for each in allowed + denied if rules.allows(*each)] == allowed
    assert rules.allows("10.7.7.7", 9000, "s3.corp")


@pytest.mark.parametrize(
    "text",
    ["", "127.0.0.1", "fd00::1", "a b", "10.0.0.0/33", "x:70000", "x:9-8", "http://x", "x;}"],
)
def test_invalid_egress_rule_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"PORT"):
        parse_egress_rule(text)


def test_image_links_cannot_lead_to_the_host(tmp_path: Path) -> None:
    image = tmp_path / "rootfs"
    (image / "real").mkdir(parents=True)
    (tmp_path / "secret").write_text("host")
    (image / "real/passwd").write_text("app:x:1000:100::/real:/bin/sh\n")
    (image / "etc").symlink_to("/real")
    (image / "absolute").symlink_to(tmp_path / "secret")
    (image / "relative").symlink_to("real/../../secret")
    assert read_file((str(image),), "/absolute") == read_file((str(image),), "/relative") == ""
    assert find_user((str(image),), "app") == SandboxUser("app", 1000, 100, "/real")
    assert find_user((str(image),), "7:8") == SandboxUser("intertie-7", 7, 8)
    assert find_user((str(image),), "") == SandboxUser("root", 0, 0)
    with pytest.raises(ValueError, match="'nobody', which is not in its /etc/passwd"):
        find_user((str(image),), "nobody")


@pytest.mark.parametrize(
    ("run", "argv"),
    [
        (RunSpec(), ("entry", "default")),
        (RunSpec(command=("a",)), ("entry", "a")),
        (RunSpec(entrypoint=("own",)), ("own",)),
        (RunSpec(entrypoint=("",), command=("a",)), ("a",)),
        (RunSpec(shell=True, command=("a",)), ("/bin/sh", "-e", "-c", "a")),
    ],
)
def test_command_follows_dockers_rules(run: RunSpec, argv: tuple[str, ...], tmp_path: Path) -> None:
    image = Image(digest="d", rootfs=(str(tmp_path),), entrypoint=("entry",), command=("default",))
    assert task_argv(run, image) == argv


def test_dev_cluster_passes_on_package_settings_but_no_tokens(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(dev, "host_problems", lambda: {"network": ""})
    given = {
        "PIP_INDEX_URL": "http://mirror.corp:8080/simple",
        "UV_FIND_LINKS": str(tmp_path),
    }
    monkeypatch.setenv("https_proxy", "127.0.0.1:3128")
    for name, value in {**given, "HF_TOKEN": "secret", "no_proxy": "db.corp"}.items():
        monkeypatch.setenv(name, value)
    section = SandboxSection.model_validate(dev.settings((), ()))
    assert section.env.items() >= given.items()
    assert "HF_TOKEN" not in section.env
    assert "mirror.corp:8080" in section.allow_egress
    assert dev.network()["proxy"] == "http://127.0.0.1:3128"
    assert not any("db.corp" in rule for rule in section.allow_egress)
    assert str(tmp_path) in section.host_paths


def test_device_hooks_keep_the_veth_pair_of_a_container() -> None:
    config = {"annotations": {veth.ANNOTATION: "[]"}, "hooks": {"prestart": [{"path": "/hook"}]}}
    spec = ContainerSpec("crun", config, "state", "mount", None, {}, {}, [], [])
    with hooks.prepared(spec, None):
        assert {veth.ANNOTATION, "run.oci.hooks.stderr"} <= set(spec.config["annotations"])


@pytest.mark.parametrize(("free_gib", "cache_gib"), [(12, 3.75), (34, 18), (900, 40)])
def test_the_cache_of_a_pilot_grows_with_the_free_disk(free_gib: int, cache_gib: float) -> None:
    pilot = PilotConfig(name="pilot-a", endpoint="a:1", token=SecretStr("t"), disk=10 << 30)
    with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=free_gib << 30)):
        assert agent_defaults(pilot, {})["directory_cache"] == cache_gib * 2**30
