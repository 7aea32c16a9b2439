"""Pure decisions on write requests: registration, deletion, configs and compatibility."""
