"""Components of a local development cluster (`intertie dev up`)."""
