"""Converters for the messages of a federation session (federation.v1)."""

from intertie.api.federation.v1 import session_pb2
from intertie.model.debug import DialBack
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.task import KeepSnapshots
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy
from serverlib.model.federation_session import (
    Assign,
    AssignAck,
    BandwidthReport,
    BanList,
    Beacons,
    ByteChunk,
    CancelRun,
    ChangeRun,
    DataDeleted,
    DeleteData,
    FederationHello,
    FromFederation,
    FromRegion,
    GrantRenewal,
    GrantRequest,
    InventoryRequest,
    LeaseGrant,
    LeaseRenew,
    Offer,
    OfferRelease,
    OfferRequest,
    PolicyUpdate,
    PreparationEnded,
    PreparationRequest,
    ReadBytes,
    RegionHello,
    ResyncDone,
    ResyncPage,
    ResyncRequest,
    RttReport,
    RunClosed,
    RunInventory,
    StartMove,
    StopPreparation,
)
from serverlib.model.service_routes import ServiceLoadReport, ServiceRoutes
from serverlib.wire.oneof import OneOf

FROM_REGION: OneOf[FromRegion, session_pb2.RegionMessage] = OneOf(
    session_pb2.RegionMessage,
    {
        "hello": RegionHello,
        "lease_renew": LeaseRenew,
        "summary": Summary,
        "offer": Offer,
        "assign_ack": AssignAck,
        "run_update": RunUpdate,
        "run_inventory": RunInventory,
        "byte_chunk": ByteChunk,
        "data_deleted": DataDeleted,
        "rtt_report": RttReport,
        "bandwidth_report": BandwidthReport,
        "resync_page": ResyncPage,
        "grant_request": GrantRequest,
        "service_load_report": ServiceLoadReport,
        "copy_status": CopyStatus,
        "preparation_request": PreparationRequest,
        "preparation_ended": PreparationEnded,
    },
)
FROM_FEDERATION: OneOf[FromFederation, session_pb2.FederationMessage] = OneOf(
    session_pb2.FederationMessage,
    {
        "hello": FederationHello,
        "lease_grant": LeaseGrant,
        "offer_request": OfferRequest,
        "offer_release": OfferRelease,
        "assign": Assign,
        "cancel_run": CancelRun,
        "change_run": ChangeRun,
        "run_closed": RunClosed,
        "inventory_request": InventoryRequest,
        "read_bytes": ReadBytes,
        "dial_back": DialBack,
        "delete_data": DeleteData,
        "policy_update": PolicyUpdate,
        "beacons": Beacons,
        "ban_list": BanList,
        "resync_request": ResyncRequest,
        "resync_done": ResyncDone,
        "grant_renewal": GrantRenewal,
        "service_routes": ServiceRoutes,
        "copy_request": CopyRequest,
        "release_copy": ReleaseCopy,
        "start_move": StartMove,
        "stop_preparation": StopPreparation,
        "set_idle_timeout": SetIdleTimeout,
        "keep_snapshots": KeepSnapshots,
    },
)

region_message_to_pb, region_message_from_pb = FROM_REGION.to_pb, FROM_REGION.from_pb
federation_message_to_pb = FROM_FEDERATION.to_pb
federation_message_from_pb = FROM_FEDERATION.from_pb
