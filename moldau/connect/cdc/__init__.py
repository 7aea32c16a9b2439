"""Change data capture with Debezium's settings and records. The modules here know no particular database."""
