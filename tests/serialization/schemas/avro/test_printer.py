"""The text of Avro schemas: as Java prints them, and normalized."""

from moldau.serialization.schemas import parse


def test_keys_have_javas_order_and_names_are_short_where_they_can_be() -> None:
    text = """{"zone": 1, "aliases": ["Old", "b.Older"], "fields": [
      {"default": 1e7, "type": "double", "name": "x", "tag": "t", "order": "ignore", "doc": ""},
      {"type": {"name": "a.E", "type": "enum", "default": "A", "symbols": ["A"], "doc": "d"}, "name": "e"},
      {"type": {"type": "array", "items": "a.R", "k": null}, "name": "l", "order": "ascending"}
    ], "namespace": "a", "name": "R", "type": "record"}"""
    assert parse("AVRO", text).text == (
        '{"type":"record","name":"R","namespace":"a","fields":['
        '{"name":"x","type":"double","doc":"","default":1.0E7,"order":"ignore","tag":"t"},'
        '{"name":"e","type":{"type":"enum","name":"E","doc":"d","symbols":["A"],"default":"A"}},'
        '{"name":"l","type":{"type":"array","items":"R","k":null}}'
        '],"zone":1,"aliases":["Old","b.Older"]}'
    )


def test_a_name_without_namespace_says_so_inside_of_one() -> None:
    inner = '{"type":"fixed","name":"F","namespace":"","size":1}'
    text = f'{{"type":"record","name":"R","namespace":"a","fields":[{{"name":"f","type":{inner}}}]}}'
    assert parse("AVRO", text).text == text


def test_normalized_text_has_one_order_and_one_way_to_write_numbers() -> None:
    one = '{"type":"record","name":"a.R","fields":[{"name":"x","type":"double","default":0,"b":1,"a":2}],"z":1,"y":2}'
    two = (
        '{"y":2,"z":1,"type":"record","name":"R","namespace":"a","doc":"",'
        '"fields":[{"a":2,"b":1,"name":"x","type":{"type":"double"},"default":0.0}]}'
    )
    assert parse("AVRO", one).text != parse("AVRO", two).text
    assert parse("AVRO", one).normalized() == parse("AVRO", two).normalized()
    assert parse("AVRO", parse("AVRO", one).normalized()).normalized() == parse("AVRO", one).normalized()


def test_a_logical_type_comes_before_other_properties() -> None:
    text = '{"type":"bytes","a":1,"scale":2,"precision":4,"logicalType":"decimal"}'
    assert parse("AVRO", text).normalized() == (
        '{"type":"bytes","logicalType":"decimal","precision":4,"scale":2,"a":1}'
    )
