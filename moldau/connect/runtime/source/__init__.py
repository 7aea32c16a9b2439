"""How a task runs a source."""
