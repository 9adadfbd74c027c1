"""What a region says first on each link: who it is, since when, and what it understands."""

from intertie.model.federation_session import RESTORES, RegionHello
from intertie.runtime.commit_loop import CommitLoop
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from regional.adapters.beacon.ranging import BEACONS
from regional.adapters.keys import Keys
from regional.adapters.rows import high_water
from regional.adapters.uplink.banned import FEATURE as BANS
from regional.config import Config

FEATURES = ("read_bytes", "digest", "policy", BEACONS, BANS, RESTORES)


def region_hello(
    config: Config, incarnation: str, keys: Keys, beacon: str, pump: CommitLoop
) -> RegionHello:
    """The hello of this moment. `beacon` is where probes are echoed, empty = nowhere."""
    return RegionHello(
        region=config.region,
        incarnation=incarnation,
        jurisdiction=config.jurisdiction,
        software=software(),
        protocol_min=PROTOCOL_MIN,
        protocol_max=PROTOCOL_MAX,
        features=FEATURES,
        log_vkey=keys.log.key.vkey,
        beacon=beacon,
        high_water=high_water(pump),
        coordinates=config.coordinates,
    )
