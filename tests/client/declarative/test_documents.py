"""Files to plain values, however they were saved."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from moldau.client.declarative.documents import DocumentTable, documents, text_of, texts
from moldau.client.declarative.items import InvalidDeclaration
from moldau.core.base.errors import MoldauError


def read(name: str, content: str | bytes) -> list[dict[str, Any]]:
    return list(documents(name, content.encode() if isinstance(content, str) else content))


def test_yaml_scalars_are_read_as_text() -> None:
    (found,) = read("a.yaml", "{a: 012, b: yes, c: 12:30, d: 1_000, e: ~, f: 2026-12-21, g: 'x', h: 1e3}")
    assert list(found.values()) == ["012", "yes", "12:30", "1_000", None, "2026-12-21", "x", "1e3"]


def test_a_file_may_have_several_documents_or_none() -> None:
    assert read("a.yml", "a: 1\n---\n---\nb: 2\n...\n") == [{"a": "1"}, {"b": "2"}]
    assert read("a.json", '[{"a": 1}, {"b": true}]') == [{"a": 1}, {"b": True}]
    assert read("a.yaml", "# nothing\n") == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("name", "text"), [("a.yaml", "a: größe\r\n"), ("a.toml", 'a = "größe"\r\n')])
def test_documents_are_read_in_utf8_and_utf16(name: str, text: str, encoding: str) -> None:
    assert read(name, text.encode(encoding)) == [{"a": "größe"}]


def test_yaml_anchors_and_merges_are_resolved() -> None:
    text = "base: &base {a: 1, b: 2}\nmore: {<<: *base, b: 3}\n"
    assert read("a.yaml", text)[0]["more"] == {"a": "1", "b": "3"}


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("a.yaml", "a: 1\nb: [\n", r"a\.yaml, line 3, column 1"),
        ("a.yaml", "a: 1\na: 2\n", "a is defined twice"),
        ("a.yaml", "a: {{ .Values.a }}\n", "`helm template`"),
        ("a.yaml", "a: !!python/object/apply:os.system ['true']", "could not determine a constructor"),
        ("a.yaml", "a: \x00", "a NUL character"),
        ("a.yaml", "- 1", "not list"),
        ("a.json", '{"a": 1, "a": 2}', "a is defined twice"),
        ("a.json", "{", "not valid JSON"),
        ("a.toml", "a.b = 1\na.b = 2\n", "needs quotes"),
        (
            "a.yaml",
            "a: &a [1,1,1,1,1,1,1,1,1,1]\n"
            + "".join(
                f"{new}: &{new} [{','.join(['*' + old] * 10)}]\n" for old, new in zip("abcdefg", "bcdefgh", strict=True)
            ),
            "more than 1000000 values",
        ),
        ("a.json", '{"a":' * 60 + "1" + "}" * 60, "nested deeper"),
    ],
)
def test_a_malformed_document_is_rejected_with_its_place(name: str, text: str, problem: str) -> None:
    with pytest.raises(MoldauError, match=problem):
        read(name, text)


def test_without_pyyaml_it_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "yaml", None)
    with pytest.raises(InvalidDeclaration, match=r"needs PyYAML.* -m pip install .*pyyaml"):
        read("a.yaml", "a: 1")
    assert read("a.toml", "a = 1") == [{"a": 1}]


def test_tables_reject_unknown_keys_and_wrong_types() -> None:
    table = DocumentTable({"a": 1, "b": {"c": "x"}, "n": "3", "rest": 1}, "file")
    assert (table.text("a"), table.text("none", "-"), table.positive_int("n"), table.positive_int("none")) == (
        "1",
        "-",
        3,
        None,
    )
    assert [(name, inner.text("c")) for name, inner in DocumentTable({"t": {"x": {"c": "1"}}}, "f").tables("t")] == [
        ("x", "1")
    ]
    with pytest.raises(InvalidDeclaration, match="file: b is unknown; valid keys are a, n"):
        table.end("a, n")
    for value in ("0", "-1", "x", "1.5", "²"):
        with pytest.raises(InvalidDeclaration, match="not a positive integer"):
            DocumentTable({"n": value}, "file").positive_int("n")
    with pytest.raises(InvalidDeclaration, match="a mapping"):
        table.table("rest")
    with pytest.raises(InvalidDeclaration, match="must be a list"):
        DocumentTable({"a": 1}, "file").rows("a")


def test_settings_are_flattened_to_strings() -> None:
    found = texts({"a": {"b": True, "c": {"d": 1}}, "e": ["x", 2], "f": None}, "")
    assert found == {"a.b": "true", "a.c.d": "1", "e": "x,2"}
    with pytest.raises(InvalidDeclaration, match="a string or a number"):
        text_of([{"a": 1}], "file")
