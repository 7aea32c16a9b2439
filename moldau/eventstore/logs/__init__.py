"""Stores events, as opaque bytes, in a Moldau or Apache Kafka topic or in memory."""
