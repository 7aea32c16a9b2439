"""In-memory fixtures for the log layer."""
