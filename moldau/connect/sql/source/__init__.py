"""The SQL source, which polls tables and queries."""
