"""The comparison with a recording sees each kind of difference, and a correction excuses only what it names."""

import pytest

from tests.compatibility.comparison import differences, problems
from tests.compatibility.exact_json import decode, encode_indented


@pytest.mark.parametrize(
    ("released", "today", "expected"),
    [
        ('{"a": 1, "b": 2}', '{"b": 2, "a": 1}', []),
        ('{"a": [{"b": 1}]}', '{"a": [{"b": 2}]}', ["probe/a/0/b: 1 -> 2"]),
        ("[1, 1, 1.50]", "[true, 1.0, 1.5]", ["probe/0: 1 -> true", "probe/1: 1 -> 1.0", "probe/2: 1.50 -> 1.5"]),
        ('{"a": null}', "{}", ["probe/a: null -> absent"]),
        ("[]", '["absent"]', ['probe/0: absent -> "absent"']),
        ("{}", "[]", ["probe: {} -> []"]),
    ],
)
def test_each_differing_path_is_named(released, today, expected):
    assert list(differences("probe", decode(released), decode(today), allows_additions=True)) == expected


def test_a_new_member_differs_unless_additions_are_allowed():
    assert list(differences("probe", [{}], [{"a": 1}])) == ["probe/0/a: absent -> 1"]
    assert list(differences("probe", [{}], [{"a": 1}], allows_additions=True)) == []


def test_a_correction_must_match_exactly():
    assert problems(["a: 1 -> 2"], listed=["a: 1 -> 2"]) == []
    assert problems(["a: 1 -> 3"], listed=["a: 1 -> 2"]) == ["a: 1 -> 3", "stale correction: a: 1 -> 2"]


def test_a_recording_is_read_as_it_was_written():
    output = {"rows": [decode('{"price": 19.90, "name": "é\\n"}')] * 20}
    assert list(differences("probe", output, decode(encode_indented(output)))) == []
