"""Changes between two texts."""

from __future__ import annotations

from moldau.console.rendering.diffs import DiffLine, differences, pretty


def test_a_diff_shows_changed_lines_with_their_context() -> None:
    before = "\n".join("abcdefghijklmnop")
    assert differences(before, before) == []
    found = differences(before, before.replace("b", "B").replace("o\np", "o"))
    assert found[:3] == [DiffLine("", " a"), DiffLine("removed", "-b"), DiffLine("added", "+B")]
    assert DiffLine("place", "⋯") in found
    assert found[-1] == DiffLine("removed", "-p")


def test_json_is_laid_out_and_other_texts_are_kept() -> None:
    assert pretty('{"a":[1,"ü"]}') == '{\n  "a": [\n    1,\n    "ü"\n  ]\n}'
    assert pretty('syntax = "proto3";') == 'syntax = "proto3";'
    assert pretty("[" * 100_000) == "[" * 100_000
