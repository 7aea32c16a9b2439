"""SQL types and scalar expressions, and their counterparts in the DSL."""
