"""The transforms and predicates of Kafka Connect. Their results are Java's, also where those lose data."""
