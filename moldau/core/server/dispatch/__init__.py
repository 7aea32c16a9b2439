"""From a decoded request to its handler: API registry, request context, forwarding, error responses."""
