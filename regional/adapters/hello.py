"""Build the first message of a federation session."""

from intertie.model.feature_level import LEVEL_2
from intertie.model.federation_session import GATED_DRAINS, RESTORES, RegionHello
from intertie.model.gateway import Gateway
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from regional.adapters.bans import FEATURE as BANS
from regional.adapters.beacon.monitor import BEACONS
from regional.adapters.keys import Keys
from regional.adapters.rows import high_water
from regional.config import Config
from serverlib.runtime.commit_loop import CommitLoop

FEATURES = ("read_bytes", "run_inventory", "policy", BEACONS, BANS, RESTORES, LEVEL_2)


def region_hello(
    config: Config,
    incarnation: str,
    keys: Keys,
    beacon: str,
    gateway: Gateway | None,
    commit_loop: CommitLoop,
) -> RegionHello:
    """Return the region's hello. `beacon` is the beacon's address, or empty if it is disabled."""
    return RegionHello(
        region=config.region,
        incarnation=incarnation,
        jurisdiction=config.jurisdiction,
        software=software(),
        protocol_min=PROTOCOL_MIN,
        protocol_max=PROTOCOL_MAX,
        features=(*FEATURES, GATED_DRAINS) if config.gate.mandatory else FEATURES,
        log_vkey=keys.log.signer.key.vkey,
        log_key_rotations=keys.log.rotations,
        beacon=beacon,
        gateway=gateway,
        high_water=high_water(commit_loop),
        coordinates=config.coordinates,
        copy_bytes=config.max_project_copy_bytes(),
    )
