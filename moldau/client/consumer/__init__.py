"""Reading records: the bulk reader, and helpers for confluent-kafka's consumer."""
