"""Routing: filter, weigh and score the regions for a task (docs/tasks/routing.md)."""
