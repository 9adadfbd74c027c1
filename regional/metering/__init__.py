"""The region's metering log: sequence, sign and publish usage records (docs/metering.md)."""
