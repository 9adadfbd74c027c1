"""The supervisor's journal, and the outbox that holds effects until their records are durable."""
