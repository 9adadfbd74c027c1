"""Converters for secrets and for the statistics of a debug session."""

from intertie.api.federation.v1 import debug_service_pb2, secret_service_pb2, task_spec_pb2
from intertie.model.debug import RankStats
from intertie.model.secrets import Secret
from intertie.model.spec import Placement, Residency
from intertie.wire.mapping import mapper

SECRET_INFO = mapper(Secret, secret_service_pb2.Secret)
PLACEMENT = mapper(Placement, task_spec_pb2.Placement)
RESIDENCY = mapper(Residency, task_spec_pb2.Residency)
RANK_STATS = mapper(RankStats, debug_service_pb2.RankStats)
