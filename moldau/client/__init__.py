"""The client side of the Kafka protocol, for every layer above the broker.

There are two transports. librdkafka (confluent-kafka) handles group membership and ordinary producing and consuming. It
also handles most calls of `Admin`, the class with which commands and workers manage topics and groups. Moldau's own
protocol codec handles the other admin APIs, the console's polling, bulk fetching, a transactional bulk producer, and
the event store's appends. docs/internals/decisions/012-own-kafka-client.md says why both exist, and which one new code
should use.
"""
