"""Formats numbers with patterns such as 'FM9,990.00', as `to_char` does in the C locale."""

from __future__ import annotations

import re
from decimal import ROUND_HALF_EVEN, ROUND_HALF_UP, Decimal, localcontext
from functools import lru_cache

_KEYWORDS = "EEEE|FM|MI|PL|PR|RN|SG|SP|TH|[BCDGLSV]"
_PART = re.compile(rf'(?s)({_KEYWORDS}|{_KEYWORDS.lower()}|[09.,])|"((?:\\.|[^"])*)"?|(?:\\(?="))?(.)')
_SYNONYMS = {"D": ".", "G": ","}
_DIGITS = r"[09](,?[09])*(\.[09]+)?|\.[09]+"
_SUPPORTED = re.compile(rf"(S|MI|SG)?({_DIGITS})|({_DIGITS})(S|MI|SG|PR)")


class NumberPattern:
    """A parsed pattern. The constructor raises ValueError if the pattern is not supported."""

    def __init__(self, pattern: str) -> None:
        self._parts = [
            (_SYNONYMS.get(keyword.upper(), keyword.upper()), character or re.sub(r"(?s)\\(.)", r"\1", quoted))
            for keyword, quoted, character in _PART.findall(pattern)
        ]
        keywords = [keyword for keyword, _ in self._parts]
        self._layout = "".join(keyword for keyword in keywords if keyword not in ("FM", "L"))
        if not _SUPPORTED.fullmatch(self._layout) or self._layout.startswith("S."):
            raise ValueError("write one like 'FML9,990.00S', with at most one of the signs S, MI, SG and PR")
        self._blank = "" if "FM" in keywords else " "
        self._sign = self._layout.strip("09.,")
        self._whole, self._point, self._fraction = re.sub("[^09.]", "", self._layout).partition(".")

    def format(self, number: Decimal, float_digits: int = 0) -> str:
        """Format a number. `float_digits` is the precision of a float, or 0 for an exact number."""
        with localcontext(rounding=ROUND_HALF_EVEN if float_digits else ROUND_HALF_UP):
            rounded = f"{number:.{len(self._fraction)}f}"
        whole, _, fraction = rounded.lstrip("-").partition(".")
        if not number.is_finite() or (float_digits and fraction and len(whole + fraction) > float_digits):
            raise ValueError(f"to_char cannot format {rounded} as a float; cast it to numeric")
        is_negative = number.is_signed() if float_digits else Decimal(rounded) < 0
        if len(whole) > len(self._whole):
            whole = "#" * len(self._whole)
            fraction = "#" * len(self._fraction)
        cells = self._cells(whole, fraction)
        self._add_sign(cells, is_negative)
        return self._joined(cells, is_negative)

    def _cells(self, whole: str, fraction: str) -> list[str]:
        """Return the text for each digit of the pattern and for its point."""
        if not self._blank:
            fraction = fraction.rstrip("0").ljust(len(self._fraction.rstrip("9")), "0")
        if whole == "0" and fraction:
            whole = ""
        whole = whole.zfill(len(self._whole.lstrip("9")))
        padding = [self._blank] * (len(self._whole) - len(whole))
        omitted = [""] * (len(self._fraction) - len(fraction))
        return padding + list(whole + self._point + fraction) + omitted

    def _add_sign(self, cells: list[str], is_negative: bool) -> None:
        """Attach the sign to the first visible cell or the last cell, unless it has a fixed place in the pattern."""
        first = next(index for index, cell in enumerate(cells) if cell.strip())
        sign = "-" if is_negative else "+"
        if self._sign == "PR":
            cells[first] = ("<" if is_negative else self._blank) + cells[first]
            cells[-1] += ">" if is_negative else self._blank
        elif self._layout.endswith("S"):
            cells[-1] += sign
        elif self._sign == "S":
            cells[first] = sign + cells[first]
        elif not self._sign:
            cells[first] = sign.replace("+", self._blank) + cells[first]

    def _joined(self, cells: list[str], is_negative: bool) -> str:
        """Join the cells with the pattern's separators, fixed signs and literal text."""
        symbols = {
            ",": self._blank,
            "L": " ",
            "MI": "-" if is_negative else self._blank,
            "SG": "-" if is_negative else "+",
        }
        remaining = iter(cells)
        pieces = []
        for keyword, literal in self._parts:
            if keyword in ("0", "9", "."):
                pieces.append(next(remaining))
                if pieces[-1].strip():
                    symbols[","] = ","
            else:
                pieces.append(symbols.get(keyword, literal))
        return "".join(pieces)


number_pattern = lru_cache(64)(NumberPattern)
