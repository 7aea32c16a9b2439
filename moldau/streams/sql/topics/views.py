"""Implements CREATE MATERIALIZED VIEW, which writes a query's result to a topic and keeps it for queries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

from sqlglot import exp

from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.core.base.errors import ConfigError
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.structs.registry import derived_schema
from moldau.streams.dsl.direct_views import ViewForms, add_direct_view
from moldau.streams.dsl.key_formats import JAVA_NUMBERS
from moldau.streams.dsl.materialized import RecentResultsNode, add_recent_results
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS, SinkNode
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.dsl.windows import milliseconds
from moldau.streams.sql.nodes import Node
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import CreateView
from moldau.streams.sql.topics.key_columns import key_columns
from moldau.streams.sql.topics.options import VIEW_OPTIONS, parsed_options
from moldau.streams.sql.topics.results import QueryResult
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.topics.tables import COMPUTED_TIME, DeclaredTable
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import field_type

KEEP = timedelta(minutes=10)
_LETTER_OPTIONS = ("dead_letters", "late_records")
_KINDS = {
    Changes.NONE: ViewKind.APPEND_ONLY,
    Changes.CORRECTIONS: ViewKind.WINDOWED,
    Changes.UPDATES: ViewKind.UPDATING,
}


class WrittenTopics:
    """Tracks the topics that views write to, and raises SqlError if another use of a topic conflicts."""

    def __init__(self) -> None:
        self.appended: list[str] = []  # the topics of append-only views
        self._views: dict[str, str] = {}  # maps each topic to the name of the view that writes it
        self._tables: list[DeclaredTable] = []

    def add_table(self, table: DeclaredTable) -> None:
        for option in _LETTER_OPTIONS:
            if view := self._views.get(table.options.get(option, "")):
                raise SqlError(f"{option} is the topic of the view {view}: choose another topic")
        self._tables.append(table)
        self._check_tables()

    def add_view(self, statement: CreateView, relation: Relation) -> None:
        """Reserve a view's topic. Raise SqlError if another view or a table conflicts with it.

        Call this after the view's query is built, so that the tables that it reads are known.
        """
        options = parsed_options(statement, VIEW_OPTIONS)
        topic = options["topic"]
        if view := self._views.get(topic):
            raise SqlError(f"the view {view} writes to {topic} too: choose another topic, or use UNION ALL")
        if any(table.options.get(option) == topic for table in self._tables for option in _LETTER_OPTIONS):
            raise SqlError(f"{topic} is a table's dead letter topic: choose another topic")
        if any(table.is_read and table.options["topic"] == topic for table in self._tables):
            raise SqlError(f"this query or an earlier one reads {topic}, so rows could loop: choose another topic")
        self._views[topic] = statement.name
        if relation.changes is not Changes.UPDATES and not options.get("updating"):
            self.appended.append(topic)
        self._check_tables()

    def _check_tables(self) -> None:
        """Check the tables that read a view's topic.

        Raise SqlError if a table would keep outdated rows after a rebuild.

        A rebuild recomputes a view, and then writes updates and tombstones for the rows that have changed. A table that
        reads the topic can apply them only if the view is an updating view and the table has a primary key.
        """
        for table in self._tables:
            topic = table.options["topic"]
            if (view := self._views.get(topic)) and (topic in self.appended or not table.primary_key):
                raise SqlError(
                    f"a table that reads the topic of the view {view} would keep outdated rows after a rebuild: "
                    f"select from {view} itself, or use an updating view and a table with a PRIMARY KEY"
                    + (f". {COMPUTED_TIME}" if table.time_column else "")
                )

    def check_plan(self, plan: ExecutionPlan) -> None:
        """Raise SqlError if Python code also writes to a view's topic.

        This needs the complete plan, because Python may add outputs before or after a script.
        """
        writers = Counter(step.what.topic for step in plan.steps if isinstance(step.what, SinkNode))
        for topic, view in self._views.items():
            if writers[topic] > 1:
                raise SqlError(f"both the view {view} and to({topic!r}) write to {topic}: choose another topic")


def write_view(
    statement: CreateView,
    query: Node,
    relation: Relation,
    columns: Mapping[str, str],
    translation: Translation,
    forms: ViewForms,
) -> ViewDeclaration:
    """Add the steps that write a view's rows to its topic and keep them for queries. Return the view's declaration.

    `columns` maps each column to its field. If the view has a direct form too, it is added to `forms`. Raise SqlError
    if an option does not fit the view.
    """
    options = parsed_options(statement, VIEW_OPTIONS)
    if options.pop("updating", False) and relation.changes is not Changes.UPDATES:
        relation = replace(relation, changes=Changes.UPDATES, times={}, windows={})
        translation.warn_of_growth("with updating = true, it keeps every row", exp.Null())
    for name, option in statement.options.items():
        if name in ("keep", "retention") and relation.changes is Changes.UPDATES:
            raise SqlError(f"an updating view keeps all its rows: remove the option {name}", option.start)
    keep = options.pop("keep", KEEP if relation.changes is Changes.CORRECTIONS else None)
    result = QueryResult(relation, columns, translation)
    if "format" in options:
        _check_format(result.rows, options["format"], statement.options["format"].start)
    if "key_format" in options:
        options["key_type"] = _key_type(statement, relation, columns, result)
    result.stream.to(create=True, **options)
    if relation.changes is Changes.UPDATES and relation.key is not None:
        direct = add_direct_view(result.stream._step, relation.key, translation.step_names)
        if direct is not None:
            forms.views[statement.name] = direct
    if keep is not None:
        _keep_for_queries(translation.view, relation, result, keep)
    names = {attribute: column for column, attribute in result.rows.attributes.items()}
    kind = _KINDS[relation.changes]
    return ViewDeclaration(
        program="",
        name=statement.name,
        topic=options["topic"],
        topic_id="",
        kind=kind,
        columns={column: str(translation.types[field]) for column, field in columns.items()},
        key=tuple(names[attribute] for attribute in result.attributes(relation.key or ())),
        format=options.get("format", JSON),
        has_row_keys=kind is ViewKind.UPDATING or (kind is ViewKind.WINDOWED and bool(relation.key)),
        key_format=options.get("key_format"),
        key_parts=key_columns(query, relation.key or (), columns, translation.types),
    )


def _keep_for_queries(name: str, relation: Relation, result: QueryResult, keep: timedelta) -> None:
    """Add a step that keeps a view's recent rows for queries.

    For results of tumbling or hopping windows, the step needs the window size. A result's timestamp is the last
    millisecond of its window. The size is therefore the distance from the window's start field to the timestamp, plus
    one.
    """
    start_offset_ms = max(relation.times.values(), default=0) if relation.changes is Changes.CORRECTIONS else 0
    window_ms = start_offset_ms + 1 if start_offset_ms > 0 else None
    key = [field for field in relation.key or () if window_ms is None or field not in relation.times]
    key_fields = result.attributes(key or relation.key or ())
    node = RecentResultsNode(name, result.rows.value, key_fields, milliseconds(keep, "keep"), window_ms)
    add_recent_results(result.stream._step, node, result.stream._register, is_keyed=relation.key is not None)


def _check_format(rows: SqlRows, form: str, start: int) -> None:
    """Raise SqlError if a view's rows cannot be written in the format `form`."""
    if form != JSON and not rows.has_plain_names:
        raise SqlError(f"a column's name has a character that {form} does not allow: rename it with AS", start)
    if form in REGISTRY_FORMATS:
        try:
            derived_schema(REGISTRY_FORMATS[form], rows.typed_form(form)[0], None)
        except (SchemaError, ConfigError) as error:
            raise SqlError(f"the view cannot be written as {form}: {error}", start) from None


def _key_type(statement: CreateView, relation: Relation, columns: Mapping[str, str], result: QueryResult) -> Any:
    """Check a view's `key_format` against its key columns, and return the `key_type` for `Stream.to`."""
    text, start = statement.options["key_format"]
    if not relation.key:
        raise SqlError("key_format needs a view with key columns, such as those of GROUP BY: remove the option", start)
    if text.lower() in JAVA_NUMBERS:
        if [field_type(result.types[field]) for field in relation.key] not in ([FieldType.INT], [FieldType.FLOAT]):
            raise SqlError(f"key_format = {text!r} needs a single numeric key column: use 'json' or 'avro'", start)
        return str
    names = {field: column for column, field in reversed(list(columns.items()))}
    types = {names.get(field, f"_{field}"): result.types[field] for field in relation.key}
    key = SqlRows("Key", types, key_columns=list(types))
    _check_format(key, text.lower(), start)
    return key.value.type
