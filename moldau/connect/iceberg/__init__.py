"""The sink that appends records to an Apache Iceberg table."""
