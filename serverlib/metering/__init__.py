"""Store and witness metering logs. `intertie.billing.metering` verifies them."""
