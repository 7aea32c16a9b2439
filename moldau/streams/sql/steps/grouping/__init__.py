"""GROUP BY, the aggregate functions, and time windows."""
