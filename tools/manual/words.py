"""`python -m tools.manual.words [PATH...]`: counts the manual's written words, including those of samples."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tools.manual.pages import ROOT, manual_pages, written_text


def word_count(page: Path) -> int:
    """Count the words of a page, except in comments and generated text."""
    return words_in(re.sub(r"<!--.*?-->", "", written_text(page), flags=re.DOTALL))


def words_in(text: str) -> int:
    """Count what stands between spaces and has a letter or digit. Markup such as a table's bars is not a word."""
    return sum(any(map(str.isalnum, word)) for word in text.split())


if __name__ == "__main__":
    roots = [Path(argument).resolve() for argument in sys.argv[1:]] or [ROOT]
    counts = {page: word_count(page) for page in manual_pages() if any(map(page.is_relative_to, roots))}
    for page, count in counts.items():
        print(f"{count:6} {page.relative_to(ROOT)}")
    print(f"{sum(counts.values()):6} in all")
