"""Presents the topics of materialized views as tables with their declared columns."""
