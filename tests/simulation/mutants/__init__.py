"""Mutation tests: remove one safety check at a time and verify that a checker detects it."""
