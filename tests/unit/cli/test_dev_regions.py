"""Multi-region plan files and the cluster descriptions generated from them."""

import json
import socket
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from devcluster import configs
from devcluster.cluster import Cluster
from devcluster.contexts import write_contexts
from devcluster.delays import write_delays
from devcluster.identities import issue_all
from devcluster.layout import Layout, describe, describe_plan, with_free_telemetry
from devcluster.plan import PricesPlan, read_plan
from federation.adapters.prices import read_prices
from federation.config import Config as FederationConfig
from intertie.cli.workspaces import DEFAULT_SIZES
from intertie.errors import IntertieError, Reason
from intertie.formats.specfile import load_spec
from intertie.formats.tariff_file import parse_tariff
from intertie.model.money import Money
from intertie.model.units import parse_bytes
from intertie.sdk.contexts import load_contexts
from serverlib.config import load
from tests.support.plans import with_deferred

EXAMPLE = Path(__file__).parents[3] / "examples" / "regions.toml"

TWO = """
federation = "north"
[[region]]
id = "north"
jurisdiction = "DE/DE-HH"
coordinates = [53.5, 10.0]
agents = 2
sites = ["DE/DE-HH/port"]
[[region]]
id = "south"
jurisdiction = "DE/DE-BY"
coordinates = [48.1, 11.6]
agents = 1
[[rtt]]
between = ["south", "north"]
ms = 12
source = "test"
"""


def test_each_replica_advertises_all_enrollment_ports(tmp_path: Path) -> None:
    description = describe(1, replicas=3, postgres=True)
    layout = Layout.at(tmp_path)
    layout.identities.mkdir()
    layout.save(description)
    assert layout.load() == description
    tables = [
        configs.federation(layout, description, name)["enrollment"] for name in description.replicas
    ]
    listening = [str(table["listen"]) for table in tables]
    assert len(set(listening)) == 3
    assert [table["join_endpoints"] for table in tables] == [listening] * 3
    assert [table["endpoints"] for table in tables] == [description.endpoints] * 3


def plan_of(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "regions.toml"
    path.write_text(text, encoding="utf-8")
    return path


def test_example_plan_has_four_regions_and_sourced_round_trips() -> None:
    plan = read_plan(EXAMPLE)
    assert [(region.id, region.jurisdiction, region.agents) for region in plan.region] == [
        ("suzhou-edge", "CN/CN-JS/suzhou-park", 2),
        ("suzhou-core", "CN/CN-JS/suzhou-park", 2),
        ("cn-guian", "CN/CN-GZ", 2),
        ("eu-frankfurt", "DE/DE-HE", 2),
    ]
    assert len(plan.round_trips()) == 6
    assert all(rtt.source for rtt in plan.rtt)


def test_description_round_trips_through_file(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    description = describe_plan(read_plan(plan_of(tmp_path, TWO)))
    layout.identities.mkdir()
    layout.save(description)
    assert layout.load() == description
    assert list(description.agents) == ["north-1", "north-2", "south-1"]
    assert description.regions["north"].agents["north-1"].site == "DE/DE-HH/port"
    assert description.regions["north"].agents["north-2"].site == "DE/DE-HH"


def test_readers_default_to_replica_jurisdiction(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    text = TWO.replace("[[region]]", '[readers]\n"admin/dev" = "FR"\n[[region]]', 1)
    layout.save(describe_plan(read_plan(plan_of(tmp_path, text))))
    configs.write(layout, "federation", configs.federation(layout, layout.load()))
    written = tomllib.loads(layout.config("federation").read_text(encoding="utf-8"))
    assert written["jurisdiction"] == "DE/DE-HH"
    assert written["readers"] == {
        "demo": "DE/DE-HH",
        "admin/dev": "FR",
        "demo/user-north": "DE/DE-HH",
        "demo/user-south": "DE/DE-BY",
    }


def test_plan_policy_is_resolved_relative_to_plan_and_validated(tmp_path: Path) -> None:
    path = plan_of(tmp_path, 'policy = "residency.yaml"\n' + TWO)
    with pytest.raises(IntertieError, match=r"residency\.yaml"):
        read_plan(path)
    (tmp_path / "residency.yaml").write_text("zones: {north: [Hamburg]}\n")
    with pytest.raises(IntertieError, match="Hamburg"):
        read_plan(path)
    (tmp_path / "residency.yaml").write_text("zones: {north: [DE]}\n")
    assert read_plan(path).policy == tmp_path / "residency.yaml"


def test_region_prices_override_federation_prices(
    tmp_path: Path,
) -> None:
    layout = Layout.at(tmp_path)
    own = 'prices = {device_hour = "1", core_hour = "0.1", gib_hour = "0"}'
    plan = read_plan(plan_of(tmp_path, TWO.replace("agents = 2", f"agents = 2\n{own}")))
    description = describe_plan(plan)
    configs.write_prices(layout, plan)
    configs.write(layout, "federation", configs.federation(layout, description))
    config = load(FederationConfig, file=layout.config("federation"), environment={})
    prices = read_prices(config.prices_file, config.region_prices)
    assert prices.of("north").version == "dev-north-1"
    assert prices.of("north").rates["cpu.held_core_ms"] == Money("EUR", 0, 100_000_000)
    assert prices.of("south").version == "dev-1"


def test_single_region_has_no_proxy_and_the_format_of_0_3_is_refused(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    description = describe(2)
    layout.identities.mkdir()
    layout.save(description)
    assert layout.load() == description
    assert not description.is_delayed
    layout.description_file.write_text(json.dumps({"format": 3}), encoding="utf-8")
    with pytest.raises(IntertieError, match="format version 3"):
        layout.load()


def test_deferred_region_has_no_identities_before_joining(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    text = TWO.replace('id = "south"', 'id = "south"\nlater = true')
    plan = read_plan(plan_of(tmp_path, text))
    assert plan == with_deferred(read_plan(plan_of(tmp_path, TWO)), "south")
    description = describe_plan(plan)
    layout.identities.mkdir()
    layout.save(description)
    assert layout.load() == description
    assert list(description.present) == ["north"]
    assert not {"south", "south-1"} & set(Cluster(tmp_path).names)
    issue_all(layout, description)
    assert not layout.regional_ca("south").exists(), "the region creates its own CA"
    write_contexts(layout, description)
    assert "south" not in load_contexts(layout.context_file).by_name


def test_write_contexts_keeps_other_and_current_contexts(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    description = describe_plan(read_plan(plan_of(tmp_path, TWO)))
    write_contexts(layout, description)
    first = load_contexts(layout.context_file)
    assert first.current == "dev"
    joined = replace(first.get("dev"), name="us-lab-operator", endpoint="127.0.0.1:1")
    first.with_context(joined, use=True).save()
    write_contexts(layout, description)
    again = load_contexts(layout.context_file)
    assert again.get() == joined
    assert again.by_name == {**first.by_name, joined.name: joined}
    replace(again, current="gone").save()
    write_contexts(layout, description)
    assert load_contexts(layout.context_file).current == "dev"


def test_busy_telemetry_port_is_replaced(
    tmp_path: Path,
) -> None:
    description = describe_plan(read_plan(plan_of(tmp_path, TWO)), replicas=2, postgres=True)
    assert set(description.servers) == {
        *("federation", "federation-2", "north", "north-1", "north-2", "south", "south-1")
    }
    for name, ports in description.servers.items():
        assert with_free_telemetry(description, name) is description
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", ports.telemetry))
            taken.listen()
            moved = with_free_telemetry(description, name)
        assert moved.servers[name].telemetry != ports.telemetry
        assert moved.with_telemetry(name, ports.telemetry) == description


def test_uplinks_get_half_the_round_trip_each_way(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    description = describe_plan(read_plan(plan_of(tmp_path, TWO)))
    write_delays(layout, description)
    written = json.loads(layout.delays_file.read_text(encoding="utf-8"))
    links = [route for route in written["routes"] if "udp" not in route]
    assert {route["origin"]: route["listen"] for route in links} == {
        name: region.uplinks["federation"] for name, region in description.regions.items()
    }
    assert {(p["from"], p["to"]): p["delay_ms"] for p in written["paths"]} == {
        ("north", "south"): 6,
        ("south", "north"): 6,
    }


def test_beacon_probes_go_through_delay_proxy(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    description = describe_plan(read_plan(plan_of(tmp_path, TWO)))
    write_delays(layout, description)
    written = json.loads(layout.delays_file.read_text(encoding="utf-8"))
    udp_routes = {(r["origin"], r["place"]): r for r in written["routes"] if "udp" in r}
    north, south = description.regions["north"], description.regions["south"]
    assert {pair: (route["listen"], route["target"]) for pair, route in udp_routes.items()} == {
        ("north", "south"): (north.beacon_routes["south"], f"127.0.0.1:{south.beacon}"),
        ("south", "north"): (south.beacon_routes["north"], f"127.0.0.1:{north.beacon}"),
    }
    layout.joined("north").mkdir(parents=True)
    (layout.joined("north") / "config.toml").write_text("[federation]\n[enrollment]\n")
    tables = configs.region(layout, description, "north")
    assert tables["beacon"]["listen"] == f"127.0.0.1:{north.beacon}"
    assert tables["beacon"]["via"] == {"south": f"127.0.0.1:{north.beacon_routes['south']}"}


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ('federation = "north"', 'federation = "west"', "west is not one of north, south"),
        ('id = "south"', 'id = "north"', "two regions have the same id"),
        ('id = "south"', 'id = "etcd"', "this name is reserved"),
        ('id = "south"', 'id = "So"', "region.1.id: "),
        ('"DE/DE-BY"', '"Bavaria"', "region.1.jurisdiction: "),
        ('"DE/DE-HH/port"', '"DE/DE-BE/x"', "is not within DE/DE-HH"),
        ("ms = 12", "ms = -1", "rtt.0.ms: "),
        ("ms = 12", "ms = nan", "rtt.0.ms: "),
        ('["south", "north"]', '["south", "south"]', "is not a pair of regions"),
        ("[48.1, 11.6]", "[148.1, 11.6]", "region.1.coordinates.0: "),
        ('id = "north"', 'id = "north"\nlater = true', "north hosts the replicas"),
        ("agents = 1", "agents = 1\nprices = {core_hour = '1'}", "region.1.prices.device_hour: "),
        (
            "agents = 1",
            "agents = 1\nprices = {device_hour = '-1', core_hour = '0', gib_hour = '0'}",
            "region.1.prices.device_hour: expected a number from 0",
        ),
        ("agents = 1", "agents = 0", "region.1.agents: "),
        ("agents = 1", "agent = 1", "region.1.agent: "),
    ],
)
def test_invalid_plan_is_rejected_with_field_name(
    tmp_path: Path, old: str, new: str, reason: str
) -> None:
    assert old in TWO
    with pytest.raises(IntertieError) as caught:
        read_plan(plan_of(tmp_path, TWO.replace(old, new)))
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert reason in str(caught.value)


def test_the_examples_fit_a_development_node() -> None:
    paths = sorted(EXAMPLE.parent.glob("*/task.yaml"))
    assert paths
    for path in paths:
        resources = load_spec(path).resources.filled()
        assert resources.memory <= parse_bytes(configs.AGENT_MEMORY), path
        assert resources.disk <= parse_bytes(configs.AGENT_DISK), path


def test_a_default_workspace_leaves_half_of_an_agent_to_its_tasks() -> None:
    sizes = dict(each.split("=") for each in DEFAULT_SIZES)
    assert 2 * parse_bytes(sizes["resources.memory"]) <= parse_bytes(configs.AGENT_MEMORY)
    assert 2 * parse_bytes(sizes["resources.disk"]) <= parse_bytes(configs.AGENT_DISK)


def test_concurrent_changes_of_the_description_are_complete_and_kept(tmp_path: Path) -> None:
    layout = Layout.at(tmp_path)
    layout.save(describe(1))
    paths = [f"/data/{number}" for number in range(100)]

    def add(path: str) -> None:
        layout.update(lambda old: replace(old, host_paths=(*old.host_paths, path)))
        assert path in layout.load().host_paths

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, paths))
    assert sorted(layout.load().host_paths) == sorted(paths)


def test_development_prices_credit_what_a_tariff_file_credits_by_default() -> None:
    default = parse_tariff(b"{version: v1, currency: EUR, rates: []}", "tariff")
    plan = PricesPlan(device_hour="2", core_hour="0.04", gib_hour="0.005")
    written = parse_tariff(json.dumps(plan.to_price_list("dev").to_fields()).encode(), "prices")
    assert written.hardware_credit_percent == default.hardware_credit_percent == 100
    assert written.reclaim_credit_percent == default.reclaim_credit_percent == 100
