"""Notifications for users, and the outbox that stores them until they are delivered."""
