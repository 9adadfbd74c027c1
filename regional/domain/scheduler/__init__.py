"""The regional scheduler: which queued run starts next, and what the region can offer."""
