"""A masking rule reaches the members of a captured JSON column, which change events hold as a string."""

import pytest

from moldau.serialization.masks.paths import masked_by_all_paths
from moldau.serialization.masks.rules import FieldMask, apply_rules


def masked(path, text):
    rules = [FieldMask(fields=(tuple(path.split(".")),), text="hidden")]
    event = {"op": "c", "source": {}, "before": None, "after": {"prefs": text}}
    return masked_by_all_paths(event, lambda value: apply_rules(rules, {}, value))["after"]["prefs"]


@pytest.mark.parametrize("path", ["prefs.homes.city", "after.prefs.homes.*.city", "**.city"])
def test_a_member_is_hidden_and_the_others_keep_their_digits(path):
    text = r' {"homes": [{"\u0063ity": "Brno"}], "rate": 0.12345678901234567890}'
    assert masked(path, text) == '{"homes":[{"city":"hidden"}],"rate":0.12345678901234567890}'


@pytest.mark.parametrize("text", ['{"town":  "Brno"}', "[INFO] city", "{city}", ""])
def test_other_text_is_unchanged(text):
    assert masked("**.city", text) == text
