"""Empty: the agent has no API. `edge_agent.app` serves its health and metrics endpoints."""
