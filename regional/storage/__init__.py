"""What the region's server and adapters share of its store: task references and the one pull."""
