"""Steps that only copy fields pass on the masks of these fields, and no others."""

import msgspec
import pytest

from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import HIDDEN, apply_rules, column_rules
from moldau.streams import App, col
from moldau.streams.origins.outputs import OutputOrigins


class Person(msgspec.Struct):
    email: str
    city: str


def hidden_fields(app, *fields):
    """Return the fields of the topic `out` that are hidden if `email` is masked in the topic `people`."""
    rules = column_rules("people", "email")
    mask = inherited_masks(OutputOrigins(app.plan()).derivations_of("out"), ["out"], rules.of, rules.released)["out"]
    shown = apply_rules(mask.value, {}, dict.fromkeys(fields))
    return "all" if shown == HIDDEN else " ".join(field for field in fields if shown[field])


@pytest.mark.parametrize("value", [dict, Person])
def test_a_table_with_new_keys_keeps_its_masks(value):
    app = App("shop")
    app.table("people", value=value, name="rows").with_key(col("city", str)).to("out")
    assert hidden_fields(app, "email", "city") == "email"
