"""Builds the messages that tell an administrator how to set up or repair change data capture in PostgreSQL.

Managed services have no superuser, so the advice also names the parameters to set there in place of `ALTER SYSTEM`.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.connect.cdc.postgresql.settings import PostgresSettings

LOGICAL_LOG = (
    "ALTER SYSTEM SET wal_level = logical;  -- then restart PostgreSQL. On a managed service, set a parameter instead: "
    "rds.logical_replication = 1 (RDS, Aurora), cloudsql.logical_decoding = on (Cloud SQL), "
    "alloydb.logical_decoding = on (AlloyDB), wal_level = logical (Azure and others)"
)
FETCH_GENERATED = "To fetch it, make sure that the table has a key and that moldau.generated.columns.fetch is true"


def server_setting(name: str, value: object) -> str:
    """Return the ALTER SYSTEM statement for a setting, with a comment that it needs a restart."""
    return (
        f"ALTER SYSTEM SET {name} = {value};  -- then restart PostgreSQL. "
        "On a managed service, set this parameter in its console instead"
    )


def replication_right(quoted_user: str) -> str:
    """Return the statement that allows a user to read a replication slot."""
    return f"ALTER ROLE {quoted_user} REPLICATION;  -- on RDS and Aurora: GRANT rds_replication TO {quoted_user};"


def changes_lost(settings: PostgresSettings, why: str, *, is_slot_invalid: bool = False) -> str:
    """Return the error message for an offset that cannot be resumed, including the ways to recover."""
    drop = f"SELECT pg_drop_replication_slot('{settings.slot}'); and then " if is_slot_invalid else ""
    return (
        f"{why}. The changes since the stored offset cannot be read. Run {drop}`moldau connector repair "
        f"{settings.name}`: the connector then reads all tables again, and Moldau's SQL sink removes deleted rows. "
        "With snapshot.mode=when_needed, this happens automatically"
    )


def instructions(settings: PostgresSettings, steps: Sequence[str]) -> str:
    """Return an error message that lists the setup statements to run, one per line."""
    listed = "".join(f"\n  {_with_block_comment(step)}" for step in steps)
    return (
        f"database {settings.database} is not set up for capture. Run the following in that database as a superuser, "
        f"or as the administrator of a managed service:{listed}"
    )


def in_one_line(steps: Sequence[str]) -> str:
    """Return setup statements as one line that can be pasted into a SQL client."""
    return " ".join([*map(_with_block_comment, steps[:-1]), *steps[-1:]])


def _with_block_comment(step: str) -> str:
    """Turn a statement's `--` comment into a block comment.

    If a log joins the lines of a message, a `--` comment would hide all later statements.
    """
    statement, _, comment = step.partition(";  -- ")
    # Put spaces around `*`, so that a `*/` in a table name cannot end the comment.
    return f"{statement};  /* {comment.replace('*', ' * ')} */" if comment else step
