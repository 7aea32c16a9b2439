"""Subscriptions and process managers: handlers with side effects, shared between processes by a consumer group."""
