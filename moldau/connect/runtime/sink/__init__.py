"""How a task runs a sink."""
