"""Configuration of a regional scheduler: validation and error messages."""

from pathlib import Path

import pytest

from intertie.billing.metering.log.note import ED25519_COSIGNATURE, Signer
from intertie.errors import IntertieError, Reason
from regional.__main__ import main
from regional.config import Config
from serverlib.config import load

WITNESS = Signer.from_seed("intertie.example/witness", bytes(32), ED25519_COSIGNATURE).key.vkey
GOOD = {
    "region": "suzhou",
    "jurisdiction": "CN/CN-JS/suzhou-park",
    "trust_domain": "intertie.example",
    "state_dir": "state",
    "federation.endpoints": '["127.0.0.1:7443"]',
    "federation.grant_keys": f'["{"ab" * 32}"]',
    "federation.witnesses": f'["{WITNESS}"]',
}


def _load(environment: dict[str, str] | None = None, **changes: str) -> Config:
    flags = {**GOOD, **{key.replace("__", "."): value for key, value in changes.items()}}
    return load(
        Config,
        flags=[f"{key}={value}" for key, value in flags.items()],
        environment=environment or {},
    )


def _refusal(**changes: str) -> IntertieError:
    with pytest.raises(IntertieError) as refusal:
        _load({}, **changes)
    assert refusal.value.reason is Reason.CONFIG_INVALID
    return refusal.value


def test_minimal_configuration_is_accepted() -> None:
    config = _load()
    assert config.origin == "intertie.example/region/suzhou/metering"
    assert config.as_timing().agent_lease_over_ms == 46_090
    assert config.blobs_url.endswith("state/blobs")
    assert len(config.statement_keys[0].public) == 32
    assert config.witness_keys[0].vkey == WITNESS


@pytest.mark.parametrize(
    ("changes", "seconds"),
    [
        ({}, (2, 6, 30, 45)),
        ({"max_nodes": "1"}, (2, 6, 30, 45)),
        ({"max_nodes": "501"}, (4, 12, 30, 60)),
        ({"max_nodes": "2000"}, (8, 24, 30, 120)),
        ({"max_nodes": "100000"}, (8, 24, 30, 120)),
        ({"max_nodes": "2000", "timing__heartbeat": "2s"}, (2, 24, 30, 120)),
        ({"timing__max_outage": "2m"}, (2, 6, 140, 155)),
        ({"timing__kill": "1m"}, (2, 6, 30, 95)),
        ({"timing__unknown_after": "1m"}, (2, 60, 60, 45)),
    ],
)
def test_unset_timeouts_grow_with_max_nodes_and_max_outage(
    changes: dict[str, str], seconds: tuple[int, ...]
) -> None:
    timing = _load({}, **changes).timing
    found = (timing.heartbeat, timing.session_timeout, timing.unknown_after, timing.agent_lease)
    assert found == tuple(each * 1000 for each in seconds)


def test_the_data_port_is_fixed_only_beside_the_default_port() -> None:
    assert _load(listen="10.0.0.1:7171").data_address() == ({"10.0.0.1"}, 7177)
    assert _load(listen="10.0.0.1:8000").data_address() == ({"10.0.0.1"}, 0)
    assert _load(listen="10.0.0.1:8000", data_port="8001").data_address() == ({"10.0.0.1"}, 8001)


def test_flags_override_the_environment() -> None:
    environment = {"INTERTIE_REGIONAL_TIMING__HEARTBEAT": "1s", "INTERTIE_REGIONAL_MAX_QUEUE": "7"}
    config = _load(environment, timing__heartbeat="3s")
    assert (config.timing.heartbeat, config.max_queue) == (3_000, 7)


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"region": "Suzhou"}, "region"),
        ({"jurisdiction": "China"}, "jurisdiction"),
        ({"federation__grant_keys": '["zz"]'}, "federation.grant_keys.0"),
        ({"federation__witnesses": '["x+00000000+AAAA"]'}, "federation.witnesses.0"),
        ({"timing__heartbeat": "5"}, "timing.heartbeat"),
        ({"max_nodes": "0"}, "max_nodes"),
        ({"listenn": "x"}, "listenn"),
    ],
)
def test_invalid_value_is_rejected_with_its_key(changes: dict[str, str], field: str) -> None:
    assert field in [violation.field for violation in _refusal(**changes).fields]


@pytest.mark.parametrize(
    ("changes", "fragment"),
    [
        ({"timing__heartbeat": "20s"}, "timing.heartbeat"),
        ({"timing__agent_lease": "11s", "timing__heartbeat": "1s"}, "timing.agent_lease"),
        ({"max_nodes": "2000", "timing__unknown_after": "6s"}, "two heartbeats (16s)"),
        ({"timing__max_outage": "1m", "timing__agent_lease": "1m"}, "agent_lease must be at least"),
        ({"timing__session_timeout": "3s"}, "timing.session_timeout"),
        ({"federation__grant_keys": "[]"}, "federation.grant_keys"),
        ({"federation__witnesses": "[]"}, "federation.witnesses"),
        ({"etcd__ca": "ca.pem"}, "etcd: is not a known setting"),
    ],
)
def test_inconsistent_values_are_rejected(changes: dict[str, str], fragment: str) -> None:
    assert fragment in str(_refusal(**changes))


def test_unknown_key_gets_a_suggestion() -> None:
    assert "the nearest is max_queue" in str(_refusal(max_quee="3"))


def test_check_reads_the_file_and_starts_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "region.toml"
    file.write_text(
        'region = "suzhou"\njurisdiction = "CN/CN-JS/park"\ntrust_domain = "intertie.example"\n'
        f'state_dir = "{tmp_path / "state"}"\n[timing]\nheartbeat = "1s"\n'
    )
    assert main(["--config", str(file), "--check"]) == 0
    assert "valid" in capsys.readouterr().out
    assert not (tmp_path / "state").exists()


def test_check_reports_errors_with_a_usage_exit_code(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "region.toml"
    file.write_text('regoin = "suzhou"\n')
    assert main(["--config", str(file), "--check"]) == 2
    assert "the nearest is region" in capsys.readouterr().err


def test_several_replicas_become_one_ordered_target() -> None:
    config = _load(federation__endpoints='["10.0.0.1:7443", "10.0.0.2:7443"]')
    assert config.federation.targets == ("ipv4:10.0.0.1:7443,10.0.0.2:7443",)
    assert _load().federation.targets == ("127.0.0.1:7443",)


def test_host_names_among_several_replicas_are_rejected() -> None:
    refusal = _refusal(federation__endpoints='["10.0.0.1:7443", "r2.example:7443"]')
    (violation,) = refusal.fields
    assert violation.field == "federation.endpoints"
    assert "lists 2 replicas" in str(refusal)
    assert "IPv4:port" in str(refusal)
