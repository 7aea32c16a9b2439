"""With `auto.evolve=true` or `schema.evolution=basic`, the sink follows the migrations of a captured table.

Without that setting or the privilege, the task stops with the statements. Run them, and restart the task. Flattened
events are followed too, if they are upserted or updated by their key. SQLite copies the table to alter a column.
"""
