"""Pure rules that several services apply, and that no client needs."""
