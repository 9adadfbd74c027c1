"""Failures, attested deaths and the guard on the wire (federation.v1)."""

from intertie.api.federation.v1 import failure_pb2
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.failure import Attestation, Failure
from intertie.wire.mapping import mapper

FAILURE = mapper(Failure, failure_pb2.Failure)
ATTESTATION = mapper(Attestation, failure_pb2.Attestation)
GUARD = mapper(CircuitBreakerStatus, failure_pb2.CircuitBreakerStatus)

failure_to_pb = FAILURE.to_pb
guard_from_pb, guard_to_pb = GUARD.from_pb, GUARD.to_pb
