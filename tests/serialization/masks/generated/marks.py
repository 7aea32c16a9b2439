"""The independent answers: a search for a marked value in any text, and a count of needless masks."""

import re
from base64 import b64encode

from moldau.serialization.masks.rules import HIDDEN

_PIECE = 6  # so many letters of the mark count as a find


class Mark:
    """A random word that occurs nowhere by chance."""

    def __init__(self, rng):
        self.text = "".join(rng.choices("ghjkqvwxyz", k=18))
        pieces = [self.text[start : start + _PIECE].encode() for start in range(len(self.text) - _PIECE + 1)]
        pieces += [piece.upper() for piece in pieces]
        # Base64 encodes groups of three bytes. Some of the pieces start with a group, wherever the mark starts.
        forms = [form for piece in pieces for form in (piece, b64encode(piece), piece.hex(), piece.hex(" "))]
        texts = {(form if isinstance(form, str) else form.decode()).lower() for form in forms}
        self._pattern = re.compile("|".join(map(re.escape, sorted(texts))))

    def found_in(self, text):
        """Return the first place that has a piece of the mark, plain or encoded, or "" if there is none."""
        found = self._pattern.search(text.lower())
        return text[max(0, found.start() - 120) : found.end() + 40] if found else ""


def count_public_columns(shape, value, counts):
    """Count the public columns of a shown value as "visible" or "hidden". The masks may err on the safe side."""
    for name in shape.public:
        if not isinstance(value, dict) or value.get(name) == HIDDEN:
            print(f"needlessly hidden: {name}")
            counts["hidden"] += 1
        elif name in value:
            counts["visible"] += 1
