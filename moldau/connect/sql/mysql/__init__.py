"""The MySQL and MariaDB dialect of the SQL connectors."""
