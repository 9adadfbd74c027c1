"""Typed support code that tests import."""
