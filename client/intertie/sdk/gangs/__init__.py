"""Check at submission that a gang's command spans its nodes. `launchers` has the rule."""
