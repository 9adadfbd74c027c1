"""Carries bytes between this node and the region, buckets, model hubs and web servers."""
