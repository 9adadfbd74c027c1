"""The nodes and runs that the region has now, with their leases and fences."""
