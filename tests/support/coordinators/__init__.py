"""In-memory fixtures for the group and transaction coordinators."""
