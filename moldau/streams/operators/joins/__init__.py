"""Semi and as-of joins, joins of current rows, and the conditions that all joins share."""
