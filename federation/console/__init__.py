"""The pages of the federation's web console (docs/console.md). Imported only if it is enabled."""
