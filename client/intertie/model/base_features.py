"""The fields and enum values of the spec in version 0.6.1, which every peer understands.

Peers declare only what they understand beyond these, so never add to this table.
"""

from functools import cache

_TABLE = """
TaskSpec: name project labels annotations array indexes matrix max_parallel depends_on
    allow_failed_members connect kind run resources gang requires placement latency data
    model_weights checkpoint resume_from accept_writers allow_submit submit_limit outputs
    residency tolerance objective budget estimate priority service workspace payload
Parameter: name values
Link: task port local_port max_rtt keep_running
Kind: generic training fine_tuning batch_inference service workspace
RunSpec: command shell image entrypoint image_pull_secret python build setup variants workdir
    files env secrets secret_scope network timeout cwd user caches
PythonSpec: requirements file version extras groups cache_key
BuildSpec: script files cache_key
Variant: when command image resources name python build setup env gang speed
When: vendor architecture software requires
Resources: cpu memory disk shm architecture accelerators
Accelerators: count memory model vendor fraction isolation min_bandwidth min_tflops
    min_memory_bandwidth runtime
Isolation: hw soft none
Gang: nodes topology rdma shared directories end_with_rank0
Topology: required preferred
GangDirectories: exact merged
FileRef: path sha256 size mode mtime_ns directory symlink hardlink
Placement: only never prefer spill_after spread
Latency: origin max_rtt allow_estimated measured
MeasuredRtt: region p95
DataItem: name uri size at data_class mode path
CheckpointSpec: uri interval settle write_time size portable if_unavailable copies restore shards
    ignore
IfUnavailable: wait restart
RestoreScope: all own
Money: currency units nanos
OutputSpec: path uri
Residency: within not_within data_class transfer_basis allow_relay
TransferBasis: basis reference expires
Tolerance: interruptible on_disconnect move_after max_attempts retry_on_exit_codes deadline
    hang_timeout max_memory reclaimable
OnDisconnect: stay move
Objective: success time cost carbon
Budget: total per_hour
Estimate: duration on
Priority: guaranteed normal opportunistic
ServiceSpec: port protocol readiness replicas concurrency idempotent max_rtt queue_timeout
    request_timeout scale_down_after wait_cost models affinity public cors websockets
ServiceProtocol: http grpc
Readiness: path timeout
Replicas: min max regions
RegionReplicas: name min max
ServiceAffinity: none prompt
WorkspaceSpec: idle_timeout retention jupyter
PayloadRef: sha256 regions salt
"""


@cache
def base_features() -> frozenset[tuple[str, str]]:
    """Return each field and enum value as the name of its class and its own name."""
    rows = (line.split(":") for line in _TABLE.replace("\n    ", " ").strip().splitlines())
    return frozenset((owner, name) for owner, names in rows for name in names.split())
