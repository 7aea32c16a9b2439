"""The event store's wire client and record format."""
