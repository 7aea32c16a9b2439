"""The JdbcSource and JdbcSink connectors, and the database dialects that they share.

SQLAlchemy is used to inspect and create tables. Rows are transferred with each database's fastest method, bypassing
SQLAlchemy.
"""

from __future__ import annotations

from moldau.connect.settings import BadSettings
from moldau.core.base.extras import install_command

try:
    import sqlalchemy  # noqa: F401 - all of this package needs it
except ModuleNotFoundError as missing:
    reason = f"the SQL connectors need SQLAlchemy: {install_command('connect')}"
    raise BadSettings({"connector.class": reason}) from missing
