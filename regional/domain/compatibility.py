"""Compatibility of a region with the nodes of 0.5."""

from intertie.model.agent_session import AgentHello


def time_limit_refusal_of_0_5(hello: AgentHello) -> str:
    """Return why a node cannot change the time limit of a run, or an empty string."""
    if hello.changes_time_limits:
        return ""
    return f"the agent or supervisor of {hello.node} has version 0.5, whose time limits are fixed"
