"""Defines the limits on the work that one schema or one record may cause."""

# Characters of one schema's text. A record of Kafka's default size holds no more.
MAX_TEXT = 1 << 20
# Levels of JSON, of nested messages, and of types inside types.
MAX_DEPTH = 200
# Texts that one schema refers to, directly or through others.
MAX_REFERENCES = 1000
# Steps of the comparison of two schemas; each looks at a pair of types.
MAX_COMPARISONS = 50_000
# Items of an Avro array that take no bytes: the length of the payload does not bound their number.
MAX_EMPTY_ITEMS = 10_000
# Steps that one regular expression of a JSON Schema may take on one text.
MAX_PATTERN_STEPS = 200_000
# References that validation against a JSON Schema may follow, plus ten per character of the value.
MAX_LOOKUPS = 5_000
# Values in an example, after which optional values are left out.
MAX_EXAMPLE_VALUES = 500
# Values that are tried for an example, and the length of one string or list in it.
MAX_EXAMPLE_STEPS = 10_000
# Digits of a decimal in a record. Converting one takes quadratic time.
MAX_DECIMAL_DIGITS = 20_000
