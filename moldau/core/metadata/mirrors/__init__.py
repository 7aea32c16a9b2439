"""The metadata of mirrors: their settings, their topics, and their promotion."""
