"""Pairs and words in logfmt."""

from __future__ import annotations

import pytest

from tests.support.line_parsers import parser_of


@pytest.mark.parametrize("parser", ["auto", "logfmt"])
@pytest.mark.parametrize(
    ("line", "message", "fields"),
    [
        ("msg=Started job 7f on  node seven", "Started job 7f on  node seven", {}),
        ("msg=cannot get http://a/?b=c n=1", "cannot get http://a/?b=c", {"n": "1"}),
        ('msg="no answer" err=connection refused n=1', "no answer", {"err": "connection", "n": "1", "rest": "refused"}),
        ('msg="up" rest=1 dry', "up", {"rest": "1", "rest_": "dry"}),
        ("user=ann sent password: blue-pear", None, {"user": "ann"}),
        ("user=ann sent c2VjcmU= and c2VjcmV0cw==", None, {"user": "ann"}),
        ("user=ann c2VjcmV0cw==", None, {"user": "ann"}),
        ('user=ann said "use a=1"', None, {"user": "ann"}),
        ("user='ann lee' note= key=YQ==", None, {"user": "ann lee", "note": "", "key": "YQ=="}),
        (r"""event='it\'s "a=b"' path='C:\\new' text='a\nž'""", 'it\'s "a=b"', {"path": "C:\\new", "text": "a\nž"}),
        (
            "u=User(id=7, level='a )') d={'a': [1, 2]} event='up'",
            "up",
            {"u": "User(id=7, level='a )')", "d": "{'a': [1, 2]}"},
        ),
        ("a='' b=(open c='cut", None, {"a": "", "b": "(open", "c": "'cut"}),
        (
            "msg=audit(1.2:3): x='op=login acct=ann ok=1'",
            "audit(1.2:3):",
            {"x": "'op=login", "acct": "ann", "ok": "1'"},
        ),
        ("tag=a tag=b", None, {"tag": "b", "tag_": "a"}),
        ('note="cut', None, {"note": '"cut'}),
    ],
)
def test_words_are_text_and_never_fields(parser: str, line: str, message: str | None, fields: dict[str, str]) -> None:
    parsed = parser_of({"parser": parser}).parse(line)
    assert (parsed.message, parsed.fields) == (message or line, fields)
