"""The client side of the Kafka protocol, for every layer above the broker.

There are two transports. librdkafka (confluent-kafka) supports more logins: PKCS12 stores, Kerberos, further OAuth
grants. It therefore handles group membership, ordinary producing and consuming, every change to a topic that a user
asks for, and the topic and group requests of commands and workers (`Admin`).

Our own codec handles what librdkafka cannot do, or not fast enough: the other admin APIs, bulk fetching, a
transactional bulk producer, and the event store's appends. It repeats an operation of `Admin` for two reasons only:

- librdkafka can abort the process if a broker dies during an admin request; this is known for group requests. The
  console and stream programs therefore use the codec for groups, ListOffsets and DeleteRecords.
- confluent-kafka omits fields: config documentation and defaults, fenced brokers, KIP-848 states and epochs. The
  Metadata and config requests that need them, and those of commands that need the codec anyway, use the codec.
"""
