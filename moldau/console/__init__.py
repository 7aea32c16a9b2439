"""The web console: server-rendered pages about a cluster. It reaches brokers only through the Kafka protocol."""
