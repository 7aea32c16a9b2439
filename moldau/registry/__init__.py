"""The schema registry: Confluent's REST API over the topic `_schemas`, and a client for any compatible registry."""
