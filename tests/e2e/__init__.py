"""End-to-end tests on real processes. Fixtures with the scope `package` end after these tests."""
