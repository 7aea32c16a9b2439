"""Applies the schema changes of a captured source table to its target table.

If the settings or privileges do not allow a change, the task stops with an error that has the statements to run.
"""
