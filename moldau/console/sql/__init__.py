"""The queries of the SQL page. Only the child process imports DuckDB, so the console runs without it."""
