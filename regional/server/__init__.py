"""The region's gRPC services for operators and agents."""
