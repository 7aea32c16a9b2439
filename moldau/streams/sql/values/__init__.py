"""Maps SQL's types and scalar expressions to their counterparts in the DSL."""
