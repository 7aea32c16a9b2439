"""Topics as tables: which records a scan fetches, and how their bytes are decoded."""
