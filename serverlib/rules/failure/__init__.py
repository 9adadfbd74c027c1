"""Classify a failure, and choose its recovery and its remedy."""
