"""Defines the limits on the work that one schema or one record may cause."""

# The maximum length of a schema's text, in characters. It matches Kafka's default limit for a record.
MAX_TEXT = 1 << 20
# The maximum nesting depth of JSON, and of the message indexes in a Protobuf record. The parser of `.proto` text has
# its own, lower limit.
MAX_DEPTH = 200
# The maximum number of schemas that one schema refers to, directly or indirectly.
MAX_REFERENCES = 1000
# The maximum number of steps in a comparison of two schemas. Each step compares one pair of types.
MAX_COMPARISONS = 50_000
# The maximum number of Avro array items that take zero bytes, such as nulls. Without this limit, a tiny payload could
# declare any number of them.
MAX_EMPTY_ITEMS = 10_000
# The maximum number of steps for matching one regular expression of a JSON Schema against one text.
MAX_PATTERN_STEPS = 200_000
# How many references a JSON Schema validation may follow. Ten more are allowed for each character of the value.
MAX_LOOKUPS = 5_000
# Once a generated example has this many values, optional values are left out.
MAX_EXAMPLE_VALUES = 500
# The maximum number of values that are tried for an example. It also limits the length of each string and list.
MAX_EXAMPLE_STEPS = 10_000
# The maximum number of digits of a decimal in a record, because converting a decimal takes quadratic time.
MAX_DECIMAL_DIGITS = 20_000
