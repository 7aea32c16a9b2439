"""The PostgreSQL dialect of the SQL connectors. It also works through a pooler such as PgBouncer."""
