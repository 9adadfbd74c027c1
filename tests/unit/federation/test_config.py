"""Configuration of a federation replica: precedence, validation and error messages."""

from pathlib import Path

import pytest

from federation.__main__ import main
from federation.config import Config
from intertie.errors import IntertieError, Reason
from serverlib.config import load


def test_flags_override_the_environment_which_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "federation.toml"
    file.write_text('state_dir = "s"\nreplica = "a"\nmetrics_port = 1\n[timing]\nlease = "20m"\n')
    environment = {
        "INTERTIE_FEDERATION_REPLICA": "b",
        "INTERTIE_FEDERATION_METRICS_PORT": "2",
        "INTERTIE_FEDERATION_TIMING__OFFER_TIMEOUT": "5s",
    }
    config = load(Config, file=file, environment=environment, flags=["metrics_port=3"])
    assert (config.replica, config.metrics_port) == ("b", 3)
    assert (config.timing.lease, config.timing.offer_timeout) == (1_200_000, 5_000)


def test_timeouts_cover_max_outage() -> None:
    flags = ["state_dir=s", "timing.max_outage=10m"]
    timing = load(Config, flags=flags, environment={}).timing
    assert (timing.session_timeout, timing.unknown_after) == (12_000, 620_000)
    assert timing.lease == 1_240_000
    with pytest.raises(IntertieError, match="lease must be at least"):
        load(Config, flags=[*flags, "timing.lease=10m"], environment={})


def test_shared_replica_configuration_is_accepted(tmp_path: Path) -> None:
    flags = [
        f"state_dir={tmp_path}",
        "replicas.address=10.0.0.1:7443",
        "store=postgresql://intertie@db/intertie",
        "blobs=/srv/blobs",
        "keys_dir=/srv/keys",
        'etcd.endpoints=["10.0.0.9:2379"]',
    ]
    config = load(Config, flags=flags, environment={})
    assert config.is_shared
    assert config.keys == Path("/srv/keys")
    assert not load(Config, flags=flags[:1], environment={}).is_shared


def test_paths_default_to_the_state_directory(tmp_path: Path) -> None:
    config = load(Config, flags=[f"state_dir={tmp_path}"], environment={})
    assert config.store_url == f"sqlite:///{tmp_path}/store.sqlite"
    assert config.blobs_url == f"{tmp_path}/blobs"
    assert config.identity_path == tmp_path / "identity"


@pytest.mark.parametrize(
    ("flag", "part"),
    [
        ("timing.leese=20s", "timing.leese: is not a known setting; the nearest is timing.lease"),
        ("timing.lease=20", "timing.lease: '20' is not a duration"),
        ("timing.lease=3s", "lease must be at least 6 heartbeats"),
        ("timing.unknown_after=1s", "unknown_after must be at least 2 heartbeats"),
        ("timing.session_timeout=1s", "session_timeout must be between 2 heartbeats"),
        ("etcd.ca=ca.pem", "ca, cert and key must be set together"),
        ("replica=R 1", "replica: "),
        (
            "replicas.address=10.0.0.1:7443",
            "several replicas need a shared store, blobs, keys_dir, etcd.endpoints",
        ),
        ("metrics_port=99999", "metrics_port: "),
        ("stat_dir=x", "stat_dir: is not a known setting; the nearest is state_dir"),
    ],
    ids=lambda text: text.partition("=")[0] if "=" in text else "",
)
def test_invalid_setting_is_rejected_with_its_key(flag: str, part: str) -> None:
    with pytest.raises(IntertieError) as refused:
        load(Config, flags=["state_dir=s", flag], environment={})
    assert refused.value.reason is Reason.CONFIG_INVALID
    assert part in str(refused.value)


def test_unknown_environment_variable_is_rejected() -> None:
    environment = {"INTERTIE_FEDERATION_REPLIKA": "b"}
    with pytest.raises(IntertieError, match="the nearest is INTERTIE_FEDERATION_REPLICA"):
        load(Config, flags=["state_dir=s"], environment=environment)


def test_unreadable_file_is_named(tmp_path: Path) -> None:
    file = tmp_path / "f.toml"
    file.write_text("state_dir = [")
    with pytest.raises(IntertieError, match=str(file)):
        load(Config, file=file, environment={})
    with pytest.raises(IntertieError, match="cannot be read"):
        load(Config, file=tmp_path / "missing.toml", environment={})


def test_check_validates_and_exits_without_serving(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    good, bad = ["--set", f"state_dir={tmp_path / 's'}"], ["--set", "state_dir=1", "--set", "x=1"]
    assert main([*good, "--check"]) == 0
    assert "valid" in capsys.readouterr().out
    assert main([*bad, "--check"]) == 2
    assert "x: is not a known setting" in capsys.readouterr().err
    assert not (tmp_path / "s").exists()
