"""Subscriptions and process managers, which run handlers with side effects. A consumer group divides their work."""
