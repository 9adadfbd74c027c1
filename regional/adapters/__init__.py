"""Adapters between the region's domain and the store, the federation and blob storage."""
