"""Decides the registry's write requests without any I/O: registration, deletion, configs and compatibility."""
