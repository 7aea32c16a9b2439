"""The parts of a debug bundle."""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path

import pytest

from moldau.cli.diagnostics import debug_bundle
from moldau.cli.diagnostics.debug_bundle import pack, tail, versions
from moldau.security.redaction import Redactor


def contents(stream: io.BytesIO) -> dict[str, str]:
    stream.seek(0)
    with tarfile.open(fileobj=stream) as archive:
        return {info.name.partition("/")[2]: archive.extractfile(info).read().decode() for info in archive}  # type: ignore[union-attr]


def test_a_part_that_fails_leaves_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(debug_bundle, "PART_MAX", 40)
    monkeypatch.setattr(debug_bundle, "BUNDLE_MAX", 100)

    def broken() -> str:
        raise OSError("no such thing")

    stream = io.BytesIO()
    parts = [("a", lambda: "pencil"), ("b", broken), ("c", lambda: "x" * 100 + "end"), ("d", lambda: "y" * 100)]
    parts.append(("e", lambda: "z" * 100))  # the bundle is full by now
    said = pack(iter(parts), Redactor(["pencil"]), stream)
    found = contents(stream)
    assert (said["a"], said["b"]) == ("ok", "unavailable: OSError: no such thing")
    assert found["a"] == "[hidden]"
    assert found["c"] == "x" * 37 + "end"
    assert found["e"] == ""
    assert sum(len(text) for name, text in found.items() if name != "parts.json") <= 100
    assert json.loads(found["parts.json"])["c"].startswith("too long: only the end is included")


def test_the_tail_of_a_log_has_its_last_lines_with_bad_bytes_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(debug_bundle, "LOG_LINES", 2)
    (tmp_path / "log").write_bytes(b"one\ntwo\n\xff\n")
    assert tail(str(tmp_path / "log")) == "two\n\ufffd\n"
    assert versions()["packages"]["click"]
