"""The pages of a region's web console (docs/console.md). Imported only if it is enabled."""
