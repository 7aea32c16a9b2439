"""Declarations and framing of the records in Kafka's internal topics and files."""
