"""Full, slow and failing disks for tests with real processes."""
