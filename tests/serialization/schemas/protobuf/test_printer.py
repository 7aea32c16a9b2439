"""Source texts made from descriptors."""

import pytest

from moldau.serialization.schemas import ReferencedText, parse
from moldau.serialization.schemas.protobuf.message_paths import TEXT_MARK
from moldau.serialization.schemas.protobuf.printer import json_name

OTHER = ReferencedText("other.proto", 'syntax = "proto3"; package shop; message Thing { int32 a = 1; }')
PROTO3 = """syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";
import "other.proto";
import "confluent/meta.proto";

option java_package = "com.shop";
option (own.option).a = { a: 1 b { c: "}" } };

message Order {
  option deprecated = true;

  reserved 4, 10 to 12, 100 to max;
  reserved "old";

  int64 id = 1 [json_name = "ID", deprecated = true, (confluent.field_meta).doc = "it's"];
  optional string note = 2;
  repeated Line lines = 3;
  map<string, Line> by_name = 5;
  google.protobuf.Timestamp at = 6;
  State state = 9;
  .shop.Thing thing = 13;

  oneof pay {
    string card = 7;
    bool cash = 8;
  }

  message Line {
    sint32 n = 1;

    enum K {
      A = 0;
    }
  }
}

enum State {
  NEW = 0;
  DONE = 1 [deprecated = true];
}

service Shop {
  rpc Buy (Order) returns (stream Order) {
    option deprecated = true;
  }
  rpc Sell (stream Order) returns (Order);
}
"""
PROTO2 = """syntax = "proto2";

message A {
  required group B = 1 {
    optional int32 c = 1 [default = -5];
  }
  optional string s = 2 [default = "a\\"b"];
  optional double d = 3 [default = -inf];

  extensions 100 to 200;
}

extend A {
  optional bytes z = 100 [default = "\\001\\n"];
}
"""
EDITION = """edition = "2023";

option features.field_presence = IMPLICIT;

message A {
  reserved old;

  int32 a = 1 [features.field_presence = EXPLICIT];
}
"""


@pytest.mark.parametrize("text", [PROTO3, PROTO2, EDITION])
def test_a_text_comes_out_as_it_went_in(text: str) -> None:
    schema = parse("PROTOBUF", text, [OTHER])
    assert schema.text == text
    source = parse("PROTOBUF", "/* { */ " + " ".join(text.split()) + "// }", [OTHER])
    assert source.text.removeprefix(TEXT_MARK) == text


def test_messages_keep_their_places_among_maps() -> None:
    text = """syntax = "proto3";

message A {
  int32 a = 1;

  message B {
  }

  map<string, B> b = 2;
  int32 c = 3;

  message D {
  }
}
"""
    assert parse("PROTOBUF", text).text == text


@pytest.mark.parametrize("text", [PROTO3, PROTO2, EDITION])
def test_a_serialized_descriptor_parses_to_the_same_schema(text: str) -> None:
    schema = parse("PROTOBUF", text, [OTHER])
    serialized = parse("PROTOBUF", schema.formatted("serialized"), [OTHER])
    assert serialized.normalized() == schema.normalized()
    assert parse("PROTOBUF", serialized.text, [OTHER]).text == serialized.text


def test_normalized_text_has_one_order_and_full_names() -> None:
    one, two = (
        f'syntax="proto3"; package p; {options} message A {{ {name} b = 1; }} message B {{}}'
        for options, name in (
            ('option java_package="a"; option go_package="b";', "B"),
            ('option go_package="b"; option java_package="a";', "p.B"),
        )
    )
    assert parse("PROTOBUF", one).text != parse("PROTOBUF", two).text
    assert parse("PROTOBUF", one).normalized() == parse("PROTOBUF", two).normalized()


def test_normalized_text_has_fields_by_their_numbers() -> None:
    one, two = (
        f'syntax="proto3"; message A {{ {reserved} {fields} message M {{}} message N {{}} }} enum E {{ Z=0; {values} }}'
        for reserved, fields, values in (
            ("reserved 9, 8;", "M d=4; oneof o {M c=3; N b=2;} map<string,N> a=1; oneof p {N x=5;}", "Y=2; X=-1;"),
            ("reserved 8, 9;", "oneof p {N x=5;} map<string,N> a=1; oneof o {N b=2; M c=3;} M d=4;", "X=-1; Y=2;"),
        )
    )
    normalized = parse("PROTOBUF", one).normalized()
    assert normalized == parse("PROTOBUF", two).normalized()
    assert normalized.index("message M") < normalized.index("message N"), "records name messages by their places"
    assert parse("PROTOBUF", normalized).normalized() == normalized


def test_custom_options_can_be_left_out() -> None:
    text = 'syntax="proto3"; message A { int32 a = 1 [(x) = 5, deprecated = true]; }'
    assert "[(x) = 5" not in parse("PROTOBUF", text).formatted("ignore_extensions")
    assert "[deprecated = true]" in parse("PROTOBUF", text).formatted("ignore_extensions")


def test_json_names_are_in_camel_case() -> None:
    assert json_name("by_first_name") == "byFirstName"
