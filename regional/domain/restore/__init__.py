"""Reconciliation after the region's store was restored from a backup (ADR 10)."""
