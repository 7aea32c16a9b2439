"""The broker and controller server: listeners, request handling, and the wiring of the services and lower layers."""
