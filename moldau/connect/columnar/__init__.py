"""Turns record values into Arrow columns, for the sinks that write Parquet files and Iceberg tables."""
