"""Backing up and restoring a node's log directories."""
