"""`python -m tools.manual.reference [PAGE...]`: fills in the generated parts of the manual.

A page has lines such as `<!-- generated: settings MODULE:CLASS -->`. The first word selects one of `GENERATORS`, and
the others name its arguments. The result is committed, so that the reference can be read without building the site.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path
from pkgutil import resolve_name

from tools.manual.commands import command_reference
from tools.manual.defaults import defaults_list
from tools.manual.docstrings import docstring_text
from tools.manual.metrics import alerts_list, metrics_list
from tools.manual.pages import GENERATED, manual_pages
from tools.manual.python_api import api_reference
from tools.manual.repeats import Repeats
from tools.manual.settings import settings_list
from tools.manual.sql_functions import function_names, scalar_functions

GENERATORS: dict[str, Callable[..., str]] = {
    "text": docstring_text,
    "settings": settings_list,
    "defaults": defaults_list,
    "api": api_reference,
    "commands": command_reference,
    "metrics": metrics_list,
    "alerts": alerts_list,
    "names": function_names,
    "scalars": scalar_functions,
}


def regenerated(page_text: str) -> str:
    """Return the page with current text after each directive."""
    repeats = Repeats()
    return GENERATED.sub(lambda match: _block(match, repeats), page_text)


def _block(match: re.Match[str], repeats: Repeats) -> str:
    kind, *names = match["directive"].split()
    text = GENERATORS[kind](*map(resolve_name, names)).strip()
    if not text:
        raise ValueError(f"`{match['directive']}` generates nothing")
    text = repeats.linked(text, match.string[: match.start()])
    return f"<!-- generated: {match['directive']} -->\n\n{text}\n\n<!-- end -->\n"


if __name__ == "__main__":
    for page in [Path(argument) for argument in sys.argv[1:]] or manual_pages():
        before = page.read_text(encoding="utf-8")
        if (after := regenerated(before)) != before:
            page.write_text(after, encoding="utf-8")
            print(f"updated {page}")
