"""Highlights JSON as HTML. It works on the text, so digits, escapes, key order and repeated keys stay as written."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape
from itertools import islice

from markupsafe import Markup

from moldau.console.records.field_paths import LITERAL_MAX, literal, subscript
from moldau.console.rendering.filters import plain

TOKENS_MAX = 40_000  # larger JSON is not shown as a tree, because the browser would be slow (about 10,000 fields)
DEPTH_MAX = 64  # deeper JSON is not shown as a tree, because browsers limit the nesting of elements
FOLD_LINES = 200  # a longer tree starts with its nested objects and lists folded

# Matches a JSON scalar. A string may lack its closing quote, because previews are truncated.
_SCALAR = r'(?P<string>"[^"\\]*(?:\\.[^"\\]*)*(?:"|\\?\Z))|(?P<number>-?[0-9][0-9.eE+-]*)|(?P<word>true|false|null)'
_TOKEN = re.compile(rf"{_SCALAR}|(?P<mark>[\[\]{{}},:])", re.DOTALL)
_PREVIEW_TOKEN = re.compile(rf"(?:{_SCALAR})(?P<colon>\s*:)?", re.DOTALL)
_WORDS = {"true": "True", "false": "False", "null": "None"}


def highlighted(text: str) -> Markup:
    """Return JSON text, which may be truncated, as one line of highlighted HTML."""

    def coloured(match: re.Match[str]) -> str:
        return f'<span class="json-{"name" if match["colon"] else match.lastgroup}">{match[0]}</span>'

    # The text is escaped first and highlighted afterwards. Quotes are left unescaped, which is safe outside tags. The
    # resulting HTML entities contain no digits or JSON keywords, so the pattern cannot match inside them.
    line = plain(text if text.isprintable() else re.sub(r"[\r\n\t]\s*", " ", text))
    return Markup(_PREVIEW_TOKEN.sub(coloured, escape(line, quote=False)))


@dataclass(slots=True)
class _OpenContainer:
    """An object or list whose end has not been reached."""

    place: int  # the index of its opening markup in the output
    start: str  # the opening markup, up to the bracket
    is_object: bool
    members: int = 0


def tree(text: str) -> Markup | None:
    """Render a valid JSON object or list as foldable HTML. Return None if it is too large or too deep.

    Clicking a value builds a filter. For this, the value's `data-literal` attribute holds the value in filter syntax.
    Its path is the concatenation of the `data-step` attributes of the enclosing elements.
    """
    tokens = [(token.lastgroup, token[0]) for token in islice(_TOKEN.finditer(text), TOKENS_MAX + 1)]
    if len(tokens) > TOKENS_MAX:
        return None
    is_long = sum(token == "," for _, token in tokens) > FOLD_LINES
    out: list[str] = []
    stack: list[_OpenContainer] = []
    for name, kind, token, comma in _lines(tokens):
        if token in ("]", "}"):
            closed = stack.pop()
            noun = ("field" if closed.is_object else "item") + "s" * (closed.members != 1)
            folded = f'<span class="json-folded"> {closed.members} {noun} {token}{comma}</span>'
            out[closed.place] = f'{closed.start}{folded}</summary><div class="json-members">'
            out.append(f"</div><div>{token}{comma}</div></details>")
            continue
        step = ""
        if stack:
            step = f' data-step="{escape(subscript(json.loads(name) if name else stack[-1].members))}"'
            stack[-1].members += 1
        label = f'<span class="json-name">{escape(plain(name))}</span>: ' if name else ""
        if token not in ("[", "{"):
            out.append(f"<div{step}>{label}{_value(kind, token)}{comma}</div>")
        elif len(stack) < DEPTH_MAX:
            start = f"<details{step}{'' if is_long and stack else ' open'}><summary>{label}{token}"
            stack.append(_OpenContainer(len(out), start, token == "{"))
            out.append("")
        else:
            return None
    return Markup("".join(out))


def _lines(tokens: list[tuple[str | None, str]]) -> Iterator[tuple[str, str | None, str, str]]:
    """Group JSON tokens into display lines, and yield (name, kind, token, comma). Name and comma may be empty."""
    texts = [token for _, token in tokens] + ["", ""]
    index = 0
    while index < len(tokens):
        name = ""
        if texts[index + 1] == ":":
            name = texts[index]
            index = index + 2
        kind, token = tokens[index]
        if token + texts[index + 1] in ("[]", "{}"):
            index += 1
            token += texts[index]
        comma = "," if texts[index + 1] == "," else ""
        index += 1 + len(comma)
        yield name, kind, token, comma


def _value(kind: str | None, token: str) -> str:
    """Return the HTML for one JSON value. It is clickable if it is short enough to be used in a filter."""
    if kind == "mark":
        return token
    value = literal(json.loads(token)) if kind == "string" else _WORDS.get(token, token)
    can_filter = 0 < len(value) <= LITERAL_MAX
    action = f' role="button" tabindex="-1" aria-haspopup="menu" data-literal="{escape(value)}"' if can_filter else ""
    return f'<span class="json-{kind}"{action}>{escape(plain(token))}</span>'
