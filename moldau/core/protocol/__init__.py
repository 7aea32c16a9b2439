"""Kafka's wire and record formats: message declarations, generated codecs, record batches and compression."""
