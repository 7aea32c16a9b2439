"""The values of MySQL's column types: their readers in the binlog, and their schemas in records."""
