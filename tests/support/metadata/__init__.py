"""In-memory fixtures for the controller, the quorum and request handlers."""
