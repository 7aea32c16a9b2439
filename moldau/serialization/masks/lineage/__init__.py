"""Shows where a column goes, and which of its copies a mask does not hide. Nothing here reads or masks a record."""
