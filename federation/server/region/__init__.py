"""Sessions with regions, and RegionService."""
