"""Writing records: the transactional bulk producer, and helpers for confluent-kafka's producer."""
