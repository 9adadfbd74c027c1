"""Failure handling shared by the services: signatures, blame, remedies, circuit breaker."""
