"""Find the cause of a failure in a log, with rules that are kept as data (`rules.toml`)."""
