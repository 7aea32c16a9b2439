"""The queries of `queries.sql`, each as a function that adds it to an app."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

from moldau.streams import App

_DECLARATIONS, *_VIEWS = re.split(r"^(?=-- q\d+:)", Path(__file__).with_name("queries.sql").read_text(), flags=re.M)


def count_letter(text: str, letter: str) -> int:
    return text.count(letter)


SQL_QUERIES: dict[str, Callable[[App], None]] = {
    f"q{number}": partial(App.sql, text=_DECLARATIONS + view) for number, view in enumerate(_VIEWS)
}
