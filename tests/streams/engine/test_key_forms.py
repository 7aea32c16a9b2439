"""A join warns about the spelling of numbers only if its keys are numbers."""

import pytest

from moldau.streams.engine.key_forms import KeyForms


@pytest.mark.parametrize(("table_keys", "warns"), [([b"7", b"12"], True), ([b"c9", b"12"], False)])
def test_leading_zeros_matter_only_among_numbers(table_keys, warns, caplog):
    forms = KeyForms("join")
    forms.add(1, *table_keys)
    forms.add(0, b"007")
    assert ("key_type=int" in caplog.text) == warns
