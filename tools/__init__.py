"""Build scripts: environment set-up, checks and code generation. Not part of the wheel."""
