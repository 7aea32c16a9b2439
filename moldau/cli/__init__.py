"""The `moldau` command line. It holds no Kafka logic and reaches a running broker through the Kafka protocol."""
