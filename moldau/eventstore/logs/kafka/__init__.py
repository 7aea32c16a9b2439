"""The event store on brokers that do not check versions, such as Apache Kafka. See docs/internals/decisions/011."""
