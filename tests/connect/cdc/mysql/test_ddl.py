"""Which DDL may change rows, and the stored definitions that this depends on."""

from __future__ import annotations

import pytest

from moldau.connect.cdc.mysql.column_edits import edited
from moldau.connect.cdc.mysql.known_tables import KnownTable, KnownTables
from moldau.connect.cdc.mysql.sql import ddl
from moldau.connect.cdc.mysql.sql.column_types import ColumnType
from moldau.connect.cdc.mysql.sql.statements import parse_statement
from moldau.connect.cdc.names import TableId, in_sequence

ITEMS = TableId("shop", "items")
CREATE = """CREATE TABLE items (id INT PRIMARY KEY, n INT(11) UNSIGNED, price DECIMAL(8, 2), `the note` VARCHAR(20),
    state ENUM('a', 'b,c') NOT NULL, seen DATETIME, hash BINARY(4), f FLOAT(5, 2), KEY (n), CHECK (n > 0),
    sent TIMESTAMP NULL)"""


def cause(clauses: str, *, is_strict: bool = True) -> str | None:
    [created] = parse_statement(CREATE, "shop").effects
    [altered] = parse_statement(f"ALTER TABLE items {clauses}", "shop", is_strict=is_strict).effects
    return altered.cause or edited(KnownTable(created.columns, ("id",)), altered.columns, lambda _: True).cause


@pytest.mark.parametrize(
    "clauses",
    [
        "ADD CONSTRAINT up FOREIGN KEY (n) REFERENCES other (id), ADD FULLTEXT (`the note`), LOCK = NONE",
        "ADD COLUMN `key` TEXT COMMENT 'NOT NULL DEFAULT 1' /* , DROP id */ FIRST;",
        "ADD t TIMESTAMP NULL DEFAULT NULL",
        "ADD IF NOT EXISTS N INT NOT NULL, DROP IF EXISTS missing",
        "NOWAIT DROP COLUMN price, RENAME INDEX a TO b",
        "MODIFY n BIGINT, MODIFY price NUMERIC(12, 2), MODIFY `the note` TEXT",
        "MODIFY state ENUM('a', 'b,c', 'd') DEFAULT 'a', CHANGE id number INTEGER NOT NULL",
        "REORGANIZE PARTITION p0, p1 INTO (PARTITION p0 VALUES LESS THAN (5), PARTITION p1 VALUES LESS THAN (9))",
        "OPTIMIZE PARTITION p0, p1",
        "ENGINE = InnoDB ROW_FORMAT = DYNAMIC, AUTO_INCREMENT = 5",
    ],
)
def test_these_clauses_leave_rows_alone(clauses: str) -> None:
    assert cause(clauses) is None


@pytest.mark.parametrize(
    "clauses",
    [
        "A CLAUSE OF A LATER VERSION",
        "ADD INDEX (n), ADD c SERIAL",
        "ADD t TIMESTAMP",
        "DROP price, ADD price DECIMAL(8, 2)",
        "DROP id",
        "DROP INDEX `PRIMARY`",
        "DROP FOREIGN KEY up",
        "MODIFY n INT",
        "MODIFY n INT UNSIGNED NOT NULL",
        "MODIFY id INT NOT NULL AUTO_INCREMENT",
        "MODIFY price DECIMAL(8, 1)",
        "MODIFY `the note` CHAR(20)",
        "MODIFY `the note` VARCHAR(20) CHARACTER SET binary",
        "MODIFY state ENUM('b,c', 'A') NOT NULL",
        "MODIFY seen DATETIME(6)",
        "MODIFY sent TIMESTAMP",
        "MODIFY hash BINARY(5)",
        "MODIFY f FLOAT(5, 2)",  # the binlog has no digits, so the known ones may be from a later catalog
        "MODIFY unknown INT",
        "COMMENT 'x' ENGINE = BLACKHOLE",
        "CONVERT TO CHARACTER SET latin1",
        "/*!50100 TRUNCATE PARTITION p0, p1 */",
    ],
)
def test_these_clauses_may_change_rows(clauses: str) -> None:
    assert cause(clauses) is not None


def test_text_may_lose_characters_unless_the_session_is_strict() -> None:
    clause = "MODIFY `the note` VARCHAR(30) CHARACTER SET latin1"
    assert (cause(clause), cause(clause, is_strict=False) is not None) == (None, True)


def test_a_create_that_was_logged_with_its_select_has_unlogged_rows() -> None:
    texts = ("CREATE TABLE a SELECT * FROM b", "CREATE TABLE a (n INT COMMENT 'SELECT') ENGINE = InnoDB")
    assert [parse_statement(text, "shop").effects[0].has_unlogged_rows for text in texts] == [True, False]


def test_names_of_tables_are_folded_as_the_server_does() -> None:
    effects = parse_statement("RENAME TABLE Items WAIT 1 TO Old.Items", "Shop", folds_names=True).effects
    assert effects == [ddl.Moved(ITEMS, TableId("old", "items"))]


def test_simultaneous_renames_never_take_a_name_that_is_in_use() -> None:
    row = {name: name for name in "abcdef"}
    for old, new in in_sequence({"a": "b", "b": "a", "c": "d", "d": "e", "e": None}, "spare"):
        value = row.pop(old)
        assert new not in row
        row |= {new: value} if new else {}
    assert row == {"b": "a", "a": "b", "d": "c", "e": "d", "f": "f"}


def test_the_first_stored_format_opens() -> None:
    stored = (
        '{"tables":[[["shop","items"],{"columns":{"id":["int",false],"p":["decimal",true,8,2]},"key":["id"],'
        '"dropped":["a"]}],[["shop","old"],{"is_exact":false,"is_gone":true}]],"ahead_until":[3,400]}'
    )
    known = KnownTables({"moldau_definitions": stored}, 1000)
    columns = {"id": ColumnType("int", False), "p": ColumnType("decimal", nullable=True, size=8, scale=2)}
    assert known.get(ITEMS) == KnownTable(columns, ("id",), dropped=("a",))
    assert (known.existing, known.ahead_until) == ([ITEMS], (3, 400))


def test_a_full_offset_keeps_address_types_and_forgets_no_dropped_table() -> None:
    known = KnownTables(None, 200)
    known.put(ITEMS, KnownTable({"u": ColumnType("uuid")} | {f"c{n}": ColumnType("int") for n in range(50)}))
    for number in range(500):
        known.put(TableId("shop", f"t{number}"), KnownTable(is_gone=True))
    assert len(known.position["moldau_definitions"]) <= 200
    resumed = KnownTables(known.position, 200)
    assert resumed.get(ITEMS) == KnownTable({"u": ColumnType("uuid")}, is_exact=False)
    assert resumed.may_have_existed(TableId("shop", "t7"))


def test_a_stored_former_key_is_read() -> None:
    stored = '{"tables":[[["shop","t"],{"former_key":["id"]}]]}'
    assert KnownTables({"moldau_definitions": stored}, 1000).get(TableId("shop", "t")).last_key == ("id",)
