"""Creates and connects the parts of an agent. `edge_agent.app` decides when each starts."""
