"""Random changes of rows, and random migrations. Each is a list of statements for one connection.

They are drawn from the catalog as it is now, so they also fit a server that was restored. The server may refuse one.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

from tests.connect.cdc.generated.databases import Column, Database, Table

PLAIN = ("orders", "items")
PARTITIONED = "events"
TABLES = (*PLAIN, PARTITIONED)
KEYS = 30  # each partition has a third of them
VALUES: dict[str, Callable[[Random], Any]] = {
    "int": lambda chance: chance.randrange(-1000, 1000),
    "bigint": lambda chance: chance.randrange(-(1 << 40), 1 << 40),
    "varchar": lambda chance: chance.choice(["", "é😀", "null", f"v{chance.randrange(1000)}"]),
    # Some are large enough for PostgreSQL to leave them out of an update that does not change them.
    "text": lambda chance: chance.randbytes(chance.choice([2, 2, 2, 4000])).hex(),
    "decimal": lambda chance: f"{chance.randrange(-9999, 9999)}.{chance.randrange(100):02}",
    "date": lambda chance: f"{chance.randrange(1900, 2100)}-02-{chance.randrange(1, 29):02}",
    "timestamp": lambda chance: f"{chance.randrange(1900, 2100)}-03-04 05:06:07.{chance.randrange(10**6):06}",
    "bytes": lambda chance: chance.randbytes(chance.randrange(4)),
}
_WIDER = {"int": ["bigint", "decimal(20, 2)"], "varchar": ["text"], "decimal": ["decimal(24, 4)"]}


class Statements:
    def __init__(self, database: Database, chance: Random) -> None:
        self.database = database
        self.chance = chance
        self._numbers = count()
        self.rekeyed: set[str] = set()  # tables with a new primary key that the copy may still lack

    def tables(self) -> list[str]:
        """The first tables."""
        made = [f"CREATE TABLE {name} ({self._definition()})" for name in PLAIN]
        head = f"CREATE TABLE {PARTITIONED} ({self._definition()}) PARTITION BY RANGE (id)"
        if not self.database.is_postgresql:
            bounds = (f"PARTITION p{number} VALUES LESS THAN ({10 * number + 10})" for number in range(3))
            return [*made, f"{head} ({', '.join(bounds)})"]
        return [*made, head, *(f"CREATE TABLE p{n} PARTITION OF {PARTITIONED} {_bounds(n)}" for n in range(3))]

    def _definition(self) -> str:
        kinds = ["int", *self.chance.sample(sorted(VALUES), 3)]
        return ", ".join(["id int PRIMARY KEY", *(f"{self._name()} {self.database.sql_type(kind)}" for kind in kinds)])

    def _name(self) -> str:
        return f"c{next(self._numbers)}"

    def _value(self, column: Column) -> str:
        is_null = column.is_nullable and self.chance.random() < 0.2
        return self.database.literal(None if is_null else VALUES[column.type](self.chance))

    def insert(self, table: Table, keys: range = range(KEYS), rows: int = 4) -> str:
        """Rows whose keys exist are left out."""
        values = (
            ", ".join(str(key) if column.name == table.key[0] else self._value(column) for column in table.columns)
            for key in self.chance.sample(keys, rows)
        )
        head = f"INSERT INTO {table.name} VALUES ({'), ('.join(values)})"
        if self.database.is_postgresql:
            return f"{head} ON CONFLICT DO NOTHING"
        return f"{head} ON DUPLICATE KEY UPDATE {table.key[0]} = {table.key[0]}"

    def change(self, table: Table) -> list[str]:
        """A transaction, which is sometimes rolled back."""
        chance = self.chance
        key = table.key[0]
        statements = []
        for _ in range(chance.randrange(1, 4)):
            low = chance.randrange(KEYS)
            column = chance.choice(table.others)
            some = f"{key} BETWEEN {low} AND {low + chance.randrange(5)}"
            choices = [
                self.insert(table),
                f"UPDATE {table.name} SET {column.name} = {self._value(column)} WHERE {some}",
                f"DELETE FROM {table.name} WHERE {some}",
                f"UPDATE {table.name} SET {key} = {chance.randrange(KEYS)} WHERE {key} = {low}",
            ]
            statements += chance.choices(choices, [4, 4, 2, 1])
        return ["BEGIN", *statements, "ROLLBACK" if chance.random() < 0.1 else "COMMIT"]

    def enlarge(self, table: Table) -> list[str]:
        """Gives some rows a value that PostgreSQL leaves out of their later updates."""
        texts = [column.name for column in table.others if column.type == "text"]
        some = f"{table.key[0]} % 2 = {self.chance.randrange(2)}"
        large = self.chance.randbytes(4000).hex()
        return [f"UPDATE {table.name} SET {name} = '{large}' WHERE {some}" for name in texts[:1]]

    def move(self, table: Table) -> list[str]:
        """Gives an existing row a key that is free."""
        key = table.key[0]
        used = sorted(value for (value,) in self.database.run(f"SELECT {key} FROM {table.name}"))
        free = [value for value in range(KEYS) if value not in used]
        if not (used and free):
            return []
        return [f"UPDATE {table.name} SET {key} = {self.chance.choice(free)} WHERE {key} = {self.chance.choice(used)}"]

    def migration(self) -> tuple[str, list[str]]:
        """The kind of a migration, and its statements."""
        of_any = [self.add_column, self.drop_column, self.rename_column, self.widen, self.rewrite, self.truncate]
        of_plain = [self.swap, self.recreate, self.rename_key, self.extend_key, self.widen_key, self.unlogged]
        if not self.database.is_postgresql:
            of_plain.remove(self.unlogged)
        migrate = self.chance.choice([*of_any, self.add_column, *of_plain, self.partition, self.partition])
        if migrate in of_any:
            names = TABLES
        elif migrate in of_plain:
            names = PLAIN
        else:
            names = [PARTITIONED]
        return migrate.__name__, migrate(self.database.table(self.chance.choice(names)))

    def add_column(self, table: Table, name: str = "") -> list[str]:
        column = Column(name or self._name(), self.chance.choice(["int", "varchar", "decimal", "date"]), False)
        alter = f"ALTER TABLE {table.name}"
        default = self._value(column)
        add = f"{alter} ADD COLUMN {column.name} {self.database.sql_type(column.type)}"
        return self.chance.choice(
            [
                [add],
                [f"{add} DEFAULT {default}"],
                [f"{add} NOT NULL DEFAULT {default}"],
                [add, f"{alter} ALTER COLUMN {column.name} SET DEFAULT {default}"],
                [f"{add} NOT NULL DEFAULT {default}", f"{alter} ALTER COLUMN {column.name} DROP DEFAULT"],
            ]
        )

    def drop_column(self, table: Table) -> list[str]:
        column = self.chance.choice(table.others)
        drop = f"ALTER TABLE {table.name} DROP COLUMN {column.name}"
        comes_back = len(table.others) < 3 or self.chance.random() < 0.4
        return [drop, *self.add_column(table, column.name)] if comes_back else [drop]

    def rename_column(self, table: Table) -> list[str]:
        first, second = (column.name for column in self.chance.sample(table.others, 2))
        spare = self._name()
        steps = self.chance.choice([[(first, spare)], [(first, spare), (second, first), (spare, second)]])
        return [f"ALTER TABLE {table.name} RENAME COLUMN {old} TO {new}" for old, new in steps]

    def rename_key(self, table: Table) -> list[str]:
        return [f"ALTER TABLE {table.name} RENAME COLUMN {table.key[0]} TO {self._name()}"]

    def widen_key(self, table: Table) -> list[str]:
        sql_type = "bigint" if self.database.is_postgresql else "bigint NOT NULL"
        return [self._retype(table, Column(table.key[0], "int", False), sql_type)]

    def extend_key(self, table: Table) -> list[str]:
        """Adds a column to the primary key, or takes it out again."""
        self.rekeyed.add(table.name)
        alter = f"ALTER TABLE {table.name}"
        added = self._name()
        drop = "DROP PRIMARY KEY"
        if self.database.is_postgresql:
            query = f"SELECT conname FROM pg_constraint WHERE contype = 'p' AND conrelid = '{table.name}'::regclass"
            drop = f"DROP CONSTRAINT {self.database.run(query)[0][0]}"
        if len(table.key) > 1:
            return [f"{alter} {drop}, ADD PRIMARY KEY ({table.key[0]})"]
        return [f"{alter} ADD COLUMN {added} int NOT NULL DEFAULT 1, {drop}, ADD PRIMARY KEY ({table.key[0]}, {added})"]

    def widen(self, table: Table) -> list[str]:
        column = self.chance.choice([column for column in table.others if column.type in _WIDER] or table.others)
        wider = self.chance.choice(_WIDER.get(column.type, [self.database.sql_type(column.type)]))
        return [self._retype(table, column, wider)]

    def rewrite(self, table: Table) -> list[str]:
        """Changes the values of a column without an event: by an expression, or by rounding."""
        column = self.chance.choice([column for column in table.others if column.type == "decimal"] or table.others)
        if column.type == "decimal":
            return [self._retype(table, column, "decimal(20, 0)"), self._retype(table, column, "decimal(24, 4)")]
        if self.database.is_postgresql:
            return [f"{self._retype(table, column, self.database.sql_type(column.type))} USING {self._value(column)}"]
        return [f"OPTIMIZE TABLE {table.name}"]

    def _retype(self, table: Table, column: Column, sql_type: str) -> str:
        verb = f"ALTER COLUMN {column.name} TYPE" if self.database.is_postgresql else f"MODIFY {column.name}"
        return f"ALTER TABLE {table.name} {verb} {sql_type}"

    def truncate(self, table: Table) -> list[str]:
        return [f"TRUNCATE TABLE {table.name}"]

    def _filled_twin(self, table: Table, name: str, keys: range = range(KEYS)) -> list[str]:
        like = f"(LIKE {table.name} INCLUDING ALL)" if self.database.is_postgresql else f"LIKE {table.name}"
        return [f"CREATE TABLE {name} {like}", self.insert(table._replace(name=name), keys)]

    def swap(self, table: Table) -> list[str]:
        new, old = f"new_{self._name()}", f"old_{self._name()}"
        renames = [f"RENAME TABLE {table.name} TO {old}, {new} TO {table.name}"]
        if self.database.is_postgresql:
            renames = [f"ALTER TABLE {table.name} RENAME TO {old}; ALTER TABLE {new} RENAME TO {table.name}"]
        return [*self._filled_twin(table, new), *renames, *self.chance.choice([[], [f"DROP TABLE {old}"]])]

    def recreate(self, table: Table) -> list[str]:
        if table.name in self.rekeyed:  # capture could not read it with the new key, so the sink would ask for a user
            return self.truncate(table)
        columns = (f"{column.name} {self.database.sql_type(column.type)}" for column in table.columns)
        definition = f"{table.name} ({', '.join(columns)}, PRIMARY KEY ({', '.join(table.key)}))"
        return [
            f"DROP TABLE {table.name}",
            f"CREATE TABLE {definition}",
            *self.chance.choice([[], [self.insert(table)]]),
        ]

    def unlogged(self, table: Table) -> list[str]:
        alter = f"ALTER TABLE {table.name} SET"
        delete = f"DELETE FROM {table.name} WHERE {table.key[0]} < {self.chance.randrange(KEYS)}"
        return [f"{alter} UNLOGGED", delete, self.insert(table), f"{alter} LOGGED"]

    def partition(self, table: Table) -> list[str]:
        """Empties a partition, or exchanges it for a table with other rows."""
        number = self.chance.randrange(3)
        twin = f"part_{self._name()}"
        alter = f"ALTER TABLE {table.name}"
        filled = self._filled_twin(table, twin, range(10 * number, 10 * number + 10))
        if self.database.is_postgresql:
            empty = [f"TRUNCATE p{number}"]
            exchange = [
                f"{alter} DETACH PARTITION p{number}; DROP TABLE p{number}; ALTER TABLE {twin} RENAME TO p{number};"
                f" {alter} ATTACH PARTITION p{number} {_bounds(number)}"
            ]
        else:
            empty = [f"{alter} TRUNCATE PARTITION p{number}"]
            exchange = [
                f"ALTER TABLE {twin} REMOVE PARTITIONING",
                f"{alter} EXCHANGE PARTITION p{number} WITH TABLE {twin}",
            ]
        return self.chance.choice([empty, [*filled, *exchange]])


def _bounds(number: int) -> str:
    return f"FOR VALUES FROM ({10 * number}) TO ({10 * number + 10})"
