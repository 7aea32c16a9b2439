"""Warns of fields whose types in two Parquet files are so different that query engines cannot combine the files."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from moldau.connect.columnar.column_types import ColumnType

logger = logging.getLogger("moldau.connect")

WARNINGS_MAX = 20
_PATH_CHARS_MAX = 200
_TEXT = "text"
_JSON = "JSON text"  # for example a list of mixed types
_OBJECT = "an object"
_LIST = "a list"
_FORMS = {"struct": _OBJECT, "list": _LIST, "json": _JSON, "string": _TEXT, "digits": _TEXT}


class TypeConflicts:
    """Logs one warning for each conflicting field of a topic, up to `WARNINGS_MAX` warnings in all."""

    def __init__(self, connector: str) -> None:
        self._connector = connector
        self._reported: set[tuple[str, str]] = set()

    def check(self, topic: str, earlier: ColumnType, new: ColumnType) -> None:
        """Compare the struct of a new file's columns with that of the topic's earlier files."""
        for path, earlier_form, new_form in _conflicts(earlier, new, ""):
            field = path[:_PATH_CHARS_MAX]
            if len(self._reported) >= WARNINGS_MAX:
                return
            if (topic, field) in self._reported:
                continue
            self._reported.add((topic, field))
            logger.warning(
                "%s: the field %r of topic %s is %s in one file and %s in another, so query engines may fail to "
                "read these files together. Give the field one type in the producer, or remove it with a transform%s",
                self._connector,
                field,
                topic,
                earlier_form,
                new_form,
                ". Further conflicts are not logged" if len(self._reported) >= WARNINGS_MAX else "",
            )


def _conflicts(earlier: ColumnType, new: ColumnType, path: str) -> Iterator[tuple[str, str, str]]:
    """Yield the path and the two forms of each conflicting field. The path of a list's items ends with `[]`."""
    if earlier.name == new.name:
        for name, field in new.fields.items():
            if name in earlier.fields:
                if new.name == "list":
                    step = "[]"
                elif path:
                    step = f".{name}"
                else:
                    step = name
                yield from _conflicts(earlier.fields[name], field, path + step)
    elif "null" not in (earlier.name, new.name):
        earlier_form = _FORMS.get(earlier.name, "a single value")
        new_form = _FORMS.get(new.name, "a single value")
        forms = {earlier_form, new_form}
        # DuckDB converts between simple types, and it converts every type except text to JSON.
        is_conflict = _TEXT in forms if _JSON in forms else bool(forms & {_OBJECT, _LIST})
        if is_conflict:
            yield path, earlier_form, new_form
