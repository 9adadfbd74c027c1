"""Metric definitions, structured logging and the HTTP endpoint for metrics."""
