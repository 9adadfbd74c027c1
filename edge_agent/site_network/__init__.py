"""The way out of a closed site: the relay to its proxy, and probes of its sources (ADR 41)."""
