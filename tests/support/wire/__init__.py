"""Raw Kafka protocol: connections, requests, batches and message definitions."""
