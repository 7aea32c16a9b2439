"""SQL queries over the stored records of topics."""
