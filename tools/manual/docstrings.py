"""Turns docstrings and help texts into Markdown."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterable, Sequence

SECTION = re.compile(r"^(Args|Attributes|Returns|Yields|Raises|Example):\n((?:(?: {4}.*)?(?:\n|$))+)", re.MULTILINE)
_DOCTEST = re.compile(r"^( *)>>> .*(?:\n.+)*", re.MULTILINE)
_CODE_OR_MARKUP = re.compile(r"^```(?s:.*?)^```|(?<=\n\n)(?: {4}.*\n?)+|(`+)(?s:.+?)\1|(?P<markup><|__)", re.MULTILINE)


def escaped(text: str) -> str:
    """Keep `<NAME>` and `__name` outside code from being read as markup."""
    return _CODE_OR_MARKUP.sub(lambda match: {"<": "&lt;", "__": r"\_\_", None: match[0]}[match["markup"]], text)


def markdown_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or no text if there are no rows."""
    lines = [" | ".join(escaped(" ".join(cell.split())).replace("|", r"\|") for cell in row) for row in rows]
    if not lines:
        return ""
    return "\n".join([f"| {' | '.join(header)} |", "|---" * len(header) + "|", *(f"| {line} |" for line in lines)])


def list_entry(name: str, meaning: str, *facts: str) -> str:
    """Return a list item that describes a name. Facts that are not empty, such as a default, follow the name."""
    details = f" ({', '.join(filter(None, facts))})" if any(facts) else ""
    return escaped(f"- `{name}`{details}: {' '.join(meaning.split())}")


def docstring_text(owner: object) -> str:
    """Return the docstring of a module, class or function as Markdown."""
    return as_markdown(inspect.getdoc(owner) or "")


def as_markdown(docstring: str) -> str:
    """Convert a docstring in Google style to Markdown."""
    text = SECTION.sub(_section, docstring)
    return escaped(_DOCTEST.sub(lambda match: f"```pycon\n{textwrap.dedent(match[0])}\n```", text)).strip()


def _section(match: re.Match[str]) -> str:
    name = match[1]
    body = textwrap.dedent(match[2]).strip()
    if name == "Example":
        return f"{body}\n\n" if ">>>" in body or "```" in body else f"```python\n{body}\n```\n\n"
    if name in ("Returns", "Yields"):
        return f"**{name}:** {' '.join(body.split())}\n\n"
    entries = (" ".join(entry.split()).partition(": ") for entry in re.split(r"\n(?=\S)", body))
    items = "".join(f"- `{key}`: {meaning}\n" for key, _, meaning in entries)
    return f"**{'Arguments' if name == 'Args' else name}:**\n\n{items}\n"
