"""The PostgreSQL dialect of the SQL connectors."""
