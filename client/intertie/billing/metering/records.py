"""Parse `intertie.usage/v1` records (docs/billing/metering.md)."""

from intertie.billing.metering import canonical, schema


def parse_record(leaf: bytes) -> canonical.Object:
    """Parse a leaf. Raises MeteringError if it is not canonical or violates the schema."""
    record = canonical.parse(leaf)
    schema.check(record)
    return record
