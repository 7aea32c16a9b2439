"""Managed services have no superuser, so set a parameter of the service instead of running `ALTER SYSTEM`.

| Service | Parameter | Replication right |
|---|---|---|
| RDS, Aurora | `rds.logical_replication = 1` | `GRANT rds_replication TO capture` |
| Cloud SQL | `cloudsql.logical_decoding = on` | `ALTER ROLE capture REPLICATION` |
| AlloyDB | `alloydb.logical_decoding = on` | `ALTER ROLE capture REPLICATION` |
| Azure and others | `wal_level = logical` | `ALTER ROLE capture REPLICATION` |

To capture from a standby (PostgreSQL 16 and later), run the statements on the primary.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.connect.cdc.postgresql.settings import PostgresSettings

LOGICAL_LOG = (
    "ALTER SYSTEM SET wal_level = logical;  -- then restart PostgreSQL. On a managed service, set a parameter instead: "
    "rds.logical_replication = 1 (RDS, Aurora), cloudsql.logical_decoding = on (Cloud SQL), "
    "alloydb.logical_decoding = on (AlloyDB), wal_level = logical (Azure and others)"
)
FETCH_GENERATED = "To have it fetched, see that the table has a key and that moldau.generated.columns.fetch is true"


def server_setting(name: str, value: object) -> str:
    """The statement for a setting that needs a restart."""
    return (
        f"ALTER SYSTEM SET {name} = {value};  -- then restart PostgreSQL. "
        "On a managed service, set this parameter in its console instead"
    )


def replication_right(quoted_user: str) -> str:
    """The statement that lets a user read a slot."""
    return f"ALTER ROLE {quoted_user} REPLICATION;  -- on RDS and Aurora: GRANT rds_replication TO {quoted_user};"


def changes_lost(settings: PostgresSettings, why: str, *, is_slot_invalid: bool = False) -> str:
    """The message for an offset that cannot be resumed, with the ways on."""
    drop = f"run SELECT pg_drop_replication_slot('{settings.slot}'); then " if is_slot_invalid else ""
    return (
        f"{why}. The changes since the stored offset cannot be read. Set snapshot.mode=when_needed: the connector then "
        f"reads all tables again, and Moldau's SQL sink removes the rows that are gone. Or {drop}stop the connector, "
        f"empty any copy of its tables, and reset its offsets (`moldau connector offsets {settings.name} --reset`)"
    )


def instructions(settings: PostgresSettings, steps: Sequence[str]) -> str:
    """The message with these statements, each on a line of its own."""
    listed = "".join(f"\n  {_with_block_comment(step)}" for step in steps)
    return (
        f"database {settings.database} is not set up for capture. Run this in it as a superuser, "
        f"or as the administrator of a managed service:{listed}"
    )


def _with_block_comment(step: str) -> str:
    """Rewrite a step's `--` comment, which would hide the later statements where a log joins the lines."""
    statement, _, comment = step.partition(";  -- ")
    return f"{statement};  /* {comment.replace('*', ' * ')} */" if comment else step  # a name must not end the comment
