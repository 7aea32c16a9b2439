"""Change data capture with Debezium's settings and records. These modules are shared by all databases."""
