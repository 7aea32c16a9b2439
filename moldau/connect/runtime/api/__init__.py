"""The REST API of a worker, and its metrics."""
