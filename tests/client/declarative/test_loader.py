"""Files and folders."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from moldau.client.declarative.items import InvalidDeclaration, ItemKey
from moldau.client.declarative.loader import read


def test_folders_are_read_whole_but_for_what_is_hidden(tmp_path: Path) -> None:
    for name, topic in (("a.toml", "a"), ("sub/b.json", "b"), (".git/c.toml", "c"), ("sub/.d.toml", "d")):
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f'{{"topics": {{"{topic}": {{}}}}}}' if name.endswith("json") else f"[topics.{topic}]\n")
    (tmp_path / "README.md").write_text("no declaration")
    assert list(read([str(tmp_path)]).items) == [ItemKey("topic", "a"), ItemKey("topic", "b")]


@pytest.mark.parametrize("text", ['{"topics": {"a": {}}}', "[topics.a]", "topics:\n  a:\n", "topics: {a: }\n---\n{}\n"])
def test_standard_input_has_any_format(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert list(read(["-"]).items) == [ItemKey("topic", "a")]


def test_files_of_unknown_types_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(InvalidDeclaration, match="has no file that ends"):
        read([str(tmp_path)])
    (tmp_path / "a.txt").write_text("")
    with pytest.raises(InvalidDeclaration, match="unknown file extension"):
        read([str(tmp_path / "a.txt")])
