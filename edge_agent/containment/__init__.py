"""Keeps the work for one run from stopping or slowing the agent."""
