"""Change data capture from the binlog of MySQL and MariaDB."""
