"""Round-trip and bandwidth statistics (docs/tasks/latency.md). The services send the probes."""
