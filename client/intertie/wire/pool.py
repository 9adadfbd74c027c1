"""Converters for node capabilities, region summaries and fencing tokens (federation.v1)."""

from intertie.api.federation.v1 import files_pb2, forecast_pb2, pool_pb2, token_pb2
from intertie.api.regional.v1 import partners_pb2, providers_pb2, queue_pb2, reservations_pb2
from intertie.model.forecast import Forecast
from intertie.model.partners import PartnerStatus
from intertie.model.pool import NodeCapability, Summary
from intertie.model.providers import PilotInfo, ProviderStatus
from intertie.model.queueing import ProjectShare, QueuedRun, QueueStatus, ReservedNodes
from intertie.model.reservations import InterruptedRun, NodeReservation
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from intertie.wire.mapping import mapper

CAPABILITY = mapper(NodeCapability, pool_pb2.NodeCapability)
SUMMARY = mapper(Summary, pool_pb2.Summary)
NODE_RESERVATION = mapper(NodeReservation, reservations_pb2.NodeReservation)
INTERRUPTED_RUN = mapper(InterruptedRun, reservations_pb2.InterruptedRun)
QUEUE_STATUS = mapper(QueueStatus, queue_pb2.QueueStatus)
QUEUED_RUN = mapper(QueuedRun, queue_pb2.QueuedRun)
RESERVED_NODES = mapper(ReservedNodes, queue_pb2.ReservedNodes)
PROJECT_SHARE = mapper(ProjectShare, queue_pb2.ProjectShare)
PROVIDER_STATUS = mapper(ProviderStatus, providers_pb2.ProviderStatus)
PARTNER_STATUS = mapper(PartnerStatus, partners_pb2.PartnerStatus)
PILOT_INFO = mapper(PilotInfo, providers_pb2.PilotInfo)
FORECAST = mapper(Forecast, forecast_pb2.Forecast)
TOKEN = mapper(Token, token_pb2.Token)
CHECKPOINT = mapper(CheckpointRef, files_pb2.CheckpointRef)

capability_to_pb = CAPABILITY.to_pb
summary_to_pb = SUMMARY.to_pb
token_to_pb = TOKEN.to_pb
checkpoint_to_pb = CHECKPOINT.to_pb
