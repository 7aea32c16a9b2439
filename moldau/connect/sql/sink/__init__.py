"""The SQL sinks, which write records into tables."""
