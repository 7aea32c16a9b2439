"""Presents the topic of a captured table as the current rows of that table."""
