"""What nobody shall see is gone, and a file that is not understood stops the start."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.masks.rules import HIDDEN, mask_fields, read

VALUE = {"email": "e", "a": {"email": "x", "street": "s"}, "cards": [{"number": 1, "b": 2}, {"number": 3}], "a.b": 4}


@pytest.mark.parametrize(
    ("path", "changed"),
    [
        ("email", {"email": HIDDEN}),
        ("a.street", {"a": {"email": "x", "street": HIDDEN}}),
        ("cards.number", {"cards": [{"number": HIDDEN, "b": 2}, {"number": HIDDEN}]}),
        ("cards.*.number", {"cards": [{"number": HIDDEN, "b": 2}, {"number": HIDDEN}]}),
        ("cards.1.number", {"cards": [{"number": 1, "b": 2}, {"number": HIDDEN}]}),
        ("**.email", {"email": HIDDEN, "a": {"email": HIDDEN, "street": "s"}}),
        ("a.b", {"a.b": HIDDEN}),
        ("cards", {"cards": HIDDEN}),
        ("email.more", {}),
    ],
)
def test_a_path_masks_only_its_field(path: str, changed: dict[str, Any]) -> None:
    assert mask_fields(VALUE, [tuple(path.split("."))], HIDDEN) == {**VALUE, **changed}


def written(tmp_path: Path, text: str) -> str:
    (tmp_path / "mask.toml").write_text(text)
    return str(tmp_path / "mask.toml")


def test_rules_for_the_same_topic_are_combined(tmp_path: Path) -> None:
    text = '[[mask]]\ntopics = ["c*"]\nvalue = ["a"]\n[[mask]]\ntopics = ["cc"]\nkey = true\nheaders = ["Token"]\n'
    masking = read(written(tmp_path, text))
    assert not masking.of("other")
    assert not masking.of("c").key
    assert masking.of("cc").key[0].whole
    assert masking.of("cc").value[0].fields == (("a",),)
    assert masking.of("cc").headers == {"token": HIDDEN}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "mask = 1",
        "[[mask]",
        '[[mask]]\ntopics = "a"\nvalue = true',
        '[[mask]]\ntopics = ["a"]',
        '[[mask]]\ntopics = ["a"]\nvalues = ["typo"]',
        '[[mask]]\ntopics = ["a"]\nvalue = "email"',
        '[[mask]]\ntopics = ["a"]\nvalue = ["x"]\nheaders = "t"',
        '[other]\na = 1\n[[mask]]\ntopics = ["a"]\nvalue = true',
    ],
)
def test_a_malformed_rules_file_is_rejected(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError, match="mask"):
        read(written(tmp_path, text))


def test_a_missing_rules_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        read(str(tmp_path / "none"))


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("**.iban", "bank.iban"),
        ("card.*", "card.number"),
        ("address", "address.street"),
        ("a.b", "a.0.b"),
        ("*", "a.b"),
    ],
)
def test_a_flattened_field_is_masked_like_a_nested_one(path, key):
    assert mask_fields({key: 1}, [tuple(path.split("."))], HIDDEN) == {key: HIDDEN}
    assert mask_fields({f"x{key}x": 1}, [tuple(path.split("."))], HIDDEN) == {f"x{key}x": HIDDEN if path == "*" else 1}


def test_a_path_continues_inside_a_flattened_field():
    masked = mask_fields({"a.b": {"c": 1, "d": 2}}, [("a", "b", "c")], HIDDEN)
    assert masked == {"a.b": {"c": HIDDEN, "d": 2}}
