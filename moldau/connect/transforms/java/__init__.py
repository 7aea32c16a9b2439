"""Java's regular expressions, date patterns and number conversions, which connector files rely on."""
