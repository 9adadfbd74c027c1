"""Converters for failures, attestations and the circuit breaker's status (federation.v1)."""

from intertie.api.federation.v1 import failure_pb2, run_conditions_pb2
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.failure import Attestation, Failure
from intertie.model.run_conditions import RunCondition, StagingProgress
from intertie.wire.mapping import mapper

FAILURE = mapper(Failure, failure_pb2.Failure)
ATTESTATION = mapper(Attestation, failure_pb2.Attestation)
RUN_CONDITION = mapper(RunCondition, run_conditions_pb2.RunCondition)
STAGING_PROGRESS = mapper(StagingProgress, run_conditions_pb2.StagingProgress)
CIRCUIT_BREAKER = mapper(CircuitBreakerStatus, failure_pb2.CircuitBreakerStatus)

failure_to_pb = FAILURE.to_pb
circuit_breaker_from_pb, circuit_breaker_to_pb = CIRCUIT_BREAKER.from_pb, CIRCUIT_BREAKER.to_pb
