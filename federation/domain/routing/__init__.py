"""Routing: filter and weigh regions, sample some, and rank their offers (docs/routing.md)."""
