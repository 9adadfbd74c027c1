"""Scripted peers that talk to a real service over gRPC."""
