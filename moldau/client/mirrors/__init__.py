"""Manages mirrors over the Kafka protocol: their settings, their status and their promotion."""
