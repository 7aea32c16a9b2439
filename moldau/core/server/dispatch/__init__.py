"""Routes decoded requests to their handlers: API registry, request context, forwarding and errors."""
