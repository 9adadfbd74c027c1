"""What users are told about their work, and the outbox that holds it until it is delivered."""
