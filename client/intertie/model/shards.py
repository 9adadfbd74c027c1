"""The store shards that hold something other than tasks and runs.

Each has its own owner and commits, so its writers do not block others. The numbers are stored, and
can never change. A federation keeps its tasks in the shards below `names.SHARDS`, and a region
keeps its runs in shard 0.
"""

# In the store of a region.
METERING_LOG_SHARD = 1
REGION_ENROLLMENT_SHARD = 8
DEVICE_HISTORY_SHARD = 9

# In the store of a federation.
MIRROR_SHARD = 64
FEDERATION_ENROLLMENT_SHARD = 80
"""Used only if etcd is not configured."""
POLICY_SHARD = 81
SIGNING_KEYS_SHARD = 83

# In both.
GATE_SHARD = 82
AUDIT_SHARD = 90
