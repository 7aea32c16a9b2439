"""Recovers a metadata quorum that has lost its majority, from one stopped node."""
