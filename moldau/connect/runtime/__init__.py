"""The worker that runs connectors: configuration, tasks, offsets and the REST API."""
