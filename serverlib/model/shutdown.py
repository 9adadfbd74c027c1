"""What an agent and its service manager agree on for the shutdown of a node."""

AGENT_SLICE = "intertie.slice"
"""The top-level slice of agents and their tasks."""
SERVING_STATUS = "serving"
"""What a service reports to systemd when it has started."""
DRAIN_SIGNAL = "SIGUSR1"
"""Makes an agent drain its node and exit. SIGTERM stops only the agent, as a restart needs."""


def stop_timeout_s(*, is_root: bool) -> int:
    """Return the seconds that an agent has between `DRAIN_SIGNAL` and SIGKILL.

    systemd forces a reboot after 30 minutes (reboot.target), and it kills all units of a user
    after 120 seconds (user@.service).
    """
    return 900 if is_root else 110
