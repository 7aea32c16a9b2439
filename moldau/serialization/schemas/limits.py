"""The work that one schema or one record may cause is limited.

| Item | Limit |
|---|---|
| schema text | 1 MiB |
| nesting | 200 levels of JSON, 32 messages in Protobuf |
| comparison of two schemas | 50,000 pairs of types |
| an example | 10,000 values; optional ones are left out after 500 |
| a regular expression on one string | 200,000 steps; backreferences and lookbehind are not checked |
| direct and indirect references of a schema | 1,000 |
"""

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
# References that are followed while a value is checked against a JSON Schema, beside ten for each of its characters.
MAX_LOOKUPS = 5_000
# Values in an example, beyond which it has only what the schema requires.
MAX_EXAMPLE_VALUES = 500
# Values that are tried for an example, and the length of one string or list in it.
MAX_EXAMPLE_STEPS = 10_000
# Digits of a decimal in a record. Converting one takes quadratic time.
MAX_DECIMAL_DIGITS = 20_000
