"""The situations that the checkers count. The fuzzer also lists those that no seed has reached."""

PROJECT_FEATURES = (
    "budget exhausted",
    "budget raised",
    "preparation",
    "delayed stop",
    "grant renewed",
    "run under a monthly budget",
    "preemption for fair share",
    "resume as the same variant",
    "resume as another variant",
    "move for cost",
    "move for carbon",
    "workspace stopped",
    "workspace started with its home",
    "workspace deleted or expired",
)
DATA_FEATURES = (
    "checkpoint in a bucket",
    "copy of checkpoint",
    "copy of results",
    "copy failed",
    "copy dropped for space",
    "copy replaced a checkpoint",
    "damage",
    "damage repaired",
    "outputs read by a task",
    "departure blocked",
    "departure finished",
    "departure with checkpoint",
    "departure with earlier checkpoint",
    "departure with results",
    "departure with last disk",
    "departure with payload",
)
FEATURES = (
    *PROJECT_FEATURES,
    *DATA_FEATURES,
    "extended home lease",
    "preemption for home",
    "summed usage",
    "task beside faulty parties",
)
