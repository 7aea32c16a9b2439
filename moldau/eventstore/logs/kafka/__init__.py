"""The event store on brokers that cannot check stream versions, such as Apache Kafka.

See docs/internals/decisions/011.
"""
