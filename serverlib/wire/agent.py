"""Converters for the messages of an agent session (agent.v1)."""

from intertie.api.agent.v1 import session_pb2
from intertie.model.debug import DialBack
from intertie.model.health import CheckDevices, DeviceReport
from intertie.model.task import KeepSnapshots
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentByteChunk,
    AgentHello,
    AgentLease,
    AgentRead,
    AgentRunUpdate,
    AgentWelcome,
    CancelPreparation,
    CheckpointOffer,
    CheckpointVerdict,
    ExtendHomeLease,
    FromAgent,
    FromRegionToAgent,
    Heartbeat,
    HomeLeaseStatus,
    LaunchRun,
    PreparationUpdate,
    PrepareRun,
    PurgeCache,
    ScheduleStop,
    SetTimeLimit,
    StartRun,
    StopRun,
    TimeLimitSet,
    UsageSample,
)
from serverlib.model.pilots import PilotStatus
from serverlib.wire.oneof import OneOf

FROM_AGENT: OneOf[FromAgent, session_pb2.AgentMessage] = OneOf(
    session_pb2.AgentMessage,
    {
        "hello": AgentHello,
        "heartbeat": Heartbeat,
        "home_lease_status": HomeLeaseStatus,
        "time_limit_set": TimeLimitSet,
        "run_update": AgentRunUpdate,
        "usage_sample": UsageSample,
        "checkpoint_offer": CheckpointOffer,
        "byte_chunk": AgentByteChunk,
        "device_report": DeviceReport,
        "pilot_status": PilotStatus,
        "preparation_update": PreparationUpdate,
    },
)
FROM_SCHEDULER: OneOf[FromRegionToAgent, session_pb2.SchedulerMessage] = OneOf(
    session_pb2.SchedulerMessage,
    {
        "welcome": AgentWelcome,
        "lease": AgentLease,
        "extend_home_lease": ExtendHomeLease,
        "start_run": StartRun,
        "stop_run": StopRun,
        "ack_run": AckRun,
        "ack_usage": AckUsage,
        "checkpoint_verdict": CheckpointVerdict,
        "read": AgentRead,
        "dial_back": DialBack,
        "purge_cache": PurgeCache,
        "check_devices": CheckDevices,
        "launch_run": LaunchRun,
        "prepare_run": PrepareRun,
        "cancel_preparation": CancelPreparation,
        "schedule_stop": ScheduleStop,
        "set_time_limit": SetTimeLimit,
        "set_idle_timeout": SetIdleTimeout,
        "keep_snapshots": KeepSnapshots,
    },
)

agent_message_to_pb, agent_message_from_pb = FROM_AGENT.to_pb, FROM_AGENT.from_pb
scheduler_message_to_pb = FROM_SCHEDULER.to_pb
scheduler_message_from_pb = FROM_SCHEDULER.from_pb
