"""The controller's logic for tenants: their creation, settings, shared topics and removal."""
