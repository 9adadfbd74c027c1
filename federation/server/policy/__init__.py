"""The residency policy: storage, PolicyService, and checks on incoming and outgoing data."""
