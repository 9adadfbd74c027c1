"""The agent's decision logic, without I/O. Start with `core`."""
