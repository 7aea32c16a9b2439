"""Which parts of a record are hidden with a masked field, after a source's transforms have copied that field."""

from __future__ import annotations

import pytest

from moldau.connect.transforms.copied_parts import copies_after
from moldau.connect.transforms.registry import build_steps
from moldau.core.protocol.derivations import Derivation
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import ANY_HEADER, column_rules

TO_KEY = {"type": "ValueToKey", "fields": "email"}
TO_HEADER = {"type": "HeaderFrom$Value", "fields": "id,user", "headers": "id,who", "operation": "move"}
RENAME = {"type": "ReplaceField$Value", "renames": "email:mail"}
UNWRAP = {"type": "ExtractNewRecordState", "add.headers": "op,after.email", "add.fields": "table,before.email"}
OUTBOX = {"type": "EventRouter", "table.fields.additional.placement": "email:header:who,email:envelope:to"}
FUNCTION = {"type": "python:copy:copy"}


def hidden_with(column: str, transforms: list[dict[str, str]]) -> set[str]:
    """Return the other parts that are hidden if `column` is masked."""
    settings = {"transforms": ",".join(f"t{number}" for number in range(len(transforms)))}
    for number, transform in enumerate(transforms):
        settings |= {f"transforms.t{number}.{name}": text for name, text in transform.items()}
    derivations = [Derivation("t", part, "t", source) for part, source in copies_after(build_steps(settings), ())]
    rules = column_rules("t", column)
    mask = inherited_masks(derivations, ["t"], rules.of, rules.released)["t"]
    fields = {".".join(path) for rule in mask.value for path in rule.fields} - {column}
    return {*fields, *(f"header {name}" for name in dict(mask.headers)), *(["key"] if mask.key else [])}


@pytest.mark.parametrize(
    ("column", "transforms", "hidden"),
    [
        ("email", [TO_KEY, {"type": "ExtractField$Key", "field": "email"}], {"key"}),
        ("email", [{"type": "ExtractField$Key", "field": "email"}], {"key"}),
        ("name", [TO_KEY], set()),
        ("mail", [TO_KEY, RENAME], {"key", "email"}),
        ("row.email", [TO_KEY, {"type": "HoistField$Value", "field": "row"}], {"key"}),
        ("user.email", [TO_HEADER], {"header who"}),
        ("user.email", [TO_HEADER, {"type": "Flatten$Value"}], {"header who"}),
        ("user_email", [TO_HEADER, {"type": "Flatten$Value", "delimiter": "_"}], {"header who", "header id"}),
        ("email", [TO_HEADER, {"type": "ExtractField$Value", "field": "user"}], {"header who", "header id"}),
        ("email", [TO_HEADER, {"type": "ExtractField$Value", "field": "after"}], set()),
        ("email", [TO_KEY, {**TO_HEADER, "type": "HeaderFrom$Key"}], {"key", "header who", "header id"}),
        ("email", [UNWRAP], {"header __after_email", "__before_email"}),
        ("email", [{"type": "ExtractNewRecordState", "add.headers": "before"}], {"header __before"}),
        ("email", [OUTBOX], {"header who", "to"}),
        ("aggregateid", [OUTBOX], {"key"}),
        ("email", [{"type": "AddFields", "expressions.who": "lower(email)", "expressions.n": "id"}], {"who"}),
        ("email", [FUNCTION], {"key", f"header {ANY_HEADER}"}),
    ],
)
def test_a_mask_reaches_the_copies_of_its_field(
    column: str, transforms: list[dict[str, str]], hidden: set[str]
) -> None:
    assert hidden_with(column, transforms) == hidden
