"""The event store on brokers that do not check versions, such as Apache Kafka. See docs/decisions/011."""
