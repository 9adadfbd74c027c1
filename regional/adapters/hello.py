"""Build the first message of a federation session."""

from intertie.base.values import changed
from intertie.model.features import declared_features
from intertie.model.gateway import Gateway
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from regional.adapters.keys import Keys
from regional.adapters.membership import FederationMembership
from regional.adapters.rows import high_water
from regional.config import Config
from serverlib.blobs.space import PARTNERS_SHARE
from serverlib.model.federation_session import RegionHello
from serverlib.runtime.commit_loop import CommitLoop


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
        gates_drains=config.gate.mandatory,
        log_vkey=keys.log.signer.key.vkey,
        log_key_rotations=keys.log.rotations,
        beacon=beacon,
        gateway=gateway,
        high_water=high_water(commit_loop),
        coordinates=config.coordinates,
        copy_bytes=config.max_copy_bytes(),
        max_project_bytes=config.project_space(),
        features=declared_features(),
    )


def partner_hello(
    config: Config, incarnation: str, membership: FederationMembership, commit_loop: CommitLoop
) -> RegionHello:
    """Return the hello for a partner. It names no address, because the region only dials out."""
    return changed(
        region_hello(config, incarnation, membership.keys, "", None, commit_loop),
        region=membership.region,
        gates_drains=False,
        max_project_bytes=int(config.project_space() * PARTNERS_SHARE),
        high_water=high_water(commit_loop, membership.federation),
    )
